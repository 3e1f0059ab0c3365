package when

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"strings"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/rowname"
)

// MaxWatchedEntries bounds a directory that a `change` breakpoint names. Tables and topics have no bound.
const MaxWatchedEntries = 1000

// Paths reads the versions of paths. All fields are required.
type Paths struct {
	Tables *client.KV
	Locks  *client.Lock
	Topics *client.Topics
	Data   *client.Data
	// StatData finds a path below /dc/data.
	StatData func(ctx context.Context, path string) (file.Attr, error)
}

// version returns a text that changes whenever a path below /dc is written, created or removed, or one of its direct
// entries is. It fails unless the modes let who read the path. The caller checks the policy.
func (p *Paths) version(ctx context.Context, who dc.Principal, path string) (_ string, err error) {
	via := *cmp.Or(who.Via, &dc.Delegation{Subject: who.UID, Believed: true})
	via.Unchecked, who.Via = true, &via // no kernel has seen the path, so the services must check its directories
	ctx = dc.WithPrincipal(ctx, who)
	sum := sha256.New()
	switch tree, rest, _ := strings.Cut(path, "/"); tree {
	case "kv":
		err = p.describeRow(ctx, sum, rest)
	case "lock":
		err = p.describeLock(ctx, sum, rest)
	case "topics":
		err = p.describeTopic(ctx, sum, rest)
	default:
		err = p.describeFile(ctx, sum, rest)
	}
	if dc.KindOf(err) == dc.NotFound {
		return "absent", nil
	} else if err != nil {
		return "", err
	}
	return hex.EncodeToString(sum.Sum(nil)[:16]), nil
}

func (p *Paths) describeRow(ctx context.Context, w io.Writer, path string) error {
	name, rest, _ := strings.Cut(path, "/")
	table, err := p.Tables.Table(ctx, name)
	if err != nil {
		return err
	}
	if rest == "" {
		st, err := p.Tables.TableStat(ctx, table)
		fmt.Fprintln(w, table.ID, st.Rows, st.Bytes, st.ModTime.UnixMilli()) // its Revision is that of a whole group
		return cmp.Or(mayRead(ctx, table.Perm()), err)
	}
	key := rowname.Key(rest)
	row, err := p.Tables.Stat(ctx, table, key)
	if err = cmp.Or(err, mayRead(ctx, row.Perm())); err != nil {
		return err
	}
	rows := []client.KVRow{row}
	if row.Dir {
		rows, err = p.Tables.List(ctx, table, key, "", MaxWatchedEntries+1)
	}
	for _, r := range rows {
		fmt.Fprintln(w, r.Key, r.Created, r.Revision)
	}
	return cmp.Or(err, checkEntries(len(rows)))
}

func (p *Paths) describeLock(ctx context.Context, w io.Writer, path string) error {
	f, err := p.Locks.Stat(ctx, path)
	if err = cmp.Or(err, mayRead(ctx, dc.Perm{UID: f.UID, GID: f.GID, Mode: f.Mode})); err != nil {
		return err
	}
	files := []client.LockFile{f}
	if f.Dir {
		files, err = p.Locks.List(ctx, path, "", MaxWatchedEntries+1)
	}
	for _, f := range files {
		fmt.Fprintln(w, f.Path, f.Created, f.Version)
	}
	return cmp.Or(err, checkEntries(len(files)))
}

func (p *Paths) describeTopic(ctx context.Context, w io.Writer, name string) error {
	topic, err := p.Topics.Topic(ctx, name)
	if err = cmp.Or(err, mayRead(ctx, topic.Perm())); err != nil {
		return err
	}
	st, err := p.Topics.Stat(ctx, topic)
	var published uint64
	for _, partition := range st.Partitions {
		published += partition.Next
	}
	fmt.Fprintln(w, topic.ID, published)
	return err
}

func (p *Paths) describeFile(ctx context.Context, w io.Writer, path string) error {
	a, err := p.StatData(ctx, path)
	if err == nil {
		_, err = p.Data.Permit(ctx, file.Access{Ino: a.Ino, Want: file.MayRead})
	}
	if err != nil {
		return err
	}
	entries := []file.Entry{{Attr: a}}
	if a.Mode&file.TypeMask == file.Dir {
		entries, err = p.Data.List(ctx, a.Ino, "", MaxWatchedEntries+1)
	}
	for _, e := range entries {
		fmt.Fprintln(w, e.Name, e.Attr.Ino, e.Attr.Version)
	}
	return cmp.Or(err, checkEntries(len(entries)))
}

func mayRead(ctx context.Context, perm dc.Perm) error {
	if who, _ := dc.PrincipalOf(ctx); !who.May(perm, dc.MayRead) {
		return who.Refuse("", "", perm, dc.MayRead)
	}
	return nil
}

func checkEntries(n int) error {
	if n > MaxWatchedEntries {
		return dc.Errorf(dc.TooLarge, "", "",
			"the directory has more than %d entries (MaxWatchedEntries); use trace path=PREFIX", MaxWatchedEntries)
	}
	return nil
}
