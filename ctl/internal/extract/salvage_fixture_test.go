package extract

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"filippo.io/age"
	"google.golang.org/protobuf/proto"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/restore"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

const (
	recordings = "../../../tests/compat/testdata/"
	spread     = "spread" // a backup in which tables, topics and files lie in several groups each
)

// A destination is a store in memory, with the identities for its backups.
type destination struct {
	mu         sync.Mutex
	objects    map[string][]byte
	identities []age.Identity
}

func (d *destination) clone() *destination {
	return &destination{objects: maps.Clone(d.objects), identities: d.identities}
}

func (*destination) String() string                             { return "dest" }
func (d *destination) Lock(context.Context) (store.Lock, error) { return d, nil }
func (*destination) Check(context.Context) error                { return nil }
func (*destination) Unlock()                                    {}

func (d *destination) Put(_ context.Context, name string, data []byte) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.objects[name] = bytes.Clone(data)
	return nil
}

func (d *destination) ReadAt(_ context.Context, name string, p []byte, offset int64) (int, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	data, ok := d.objects[name]
	if !ok {
		return 0, dc.Errorf(dc.NotFound, "", "dest/"+name, "is missing")
	}
	return copy(p, data[min(int(offset), len(data)):]), nil
}

func (d *destination) List(_ context.Context, fn func(string, int64) error) error {
	for _, name := range slices.Sorted(maps.Keys(d.objects)) {
		if err := fn(name, int64(len(d.objects[name]))); err != nil {
			return err
		}
	}
	return nil
}

func (d *destination) Remove(_ context.Context, names ...string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, name := range names {
		delete(d.objects, name)
	}
	return nil
}

func (d *destination) open(t *testing.T, c backup.Choice) *backup.Backup {
	t.Helper()
	b, err := backup.OpenBackup(t.Context(), d, d.identities, c)
	must(t, err)
	return b
}

// withoutRedundancy leaves the backups as a release before 0.16 would have stored them.
func (d *destination) withoutRedundancy(t *testing.T) {
	for name, text := range d.objects {
		if strings.HasPrefix(name, "copies/") {
			delete(d.objects, name)
		} else if strings.HasPrefix(name, "backups/") {
			lines, m := bytes.SplitN(text, []byte("\n"), 3), new(backup.Manifest)
			must(t, json.Unmarshal(lines[1], m))
			m.Copies = false
			for i := range m.Groups {
				m.Groups[i].Spare = nil
			}
			body, err := json.Marshal(m)
			must(t, err)
			text = fmt.Appendf(nil, "%s\n%s\n", lines[0], body)
			d.objects[name] = fmt.Appendf(text, "%x\n", sha256.Sum256(text))
		}
	}
}

// recorded returns the destination that a release has written.
func recorded(t *testing.T, release string) *destination {
	dir := t.TempDir()
	archive, key := recordings+release+"/backup.tar.gz", dir+"/key.txt"
	if release == spread {
		archive, key = "testdata/spread/backup.tar.gz", ""
	}
	if out, err := exec.Command("tar", "-xzf", archive, "-C", dir).CombinedOutput(); err != nil {
		t.Fatalf("tar: %v: %s", err, out)
	}
	identities, err := backup.ReadIdentities(key)
	must(t, err)
	from, err := store.Open(dir+"/backup", os.Getenv)
	must(t, err)
	d := &destination{objects: map[string][]byte{}, identities: identities}
	must(t, from.List(t.Context(), func(name string, _ int64) (err error) {
		d.objects[name], err = os.ReadFile(filepath.Join(dir, "backup", name))
		return err
	}))
	return d
}

// A cluster is a backup.Source with the content of a backup.
type cluster struct {
	cut    backup.Cut
	rows   map[dc.GroupID][]cut.Row
	blocks map[file.BlockID][]byte
}

func clusterIn(t *testing.T, b *backup.Backup) cluster {
	keys, err := b.OpenSecretKeys()
	must(t, err)
	c := cluster{
		cut:  backup.Cut{Cluster: b.Cluster, Version: b.Version, Time: b.Time, Secret: []byte("s"), SecretKeys: keys},
		rows: map[dc.GroupID][]cut.Row{}, blocks: map[file.BlockID][]byte{},
	}
	for _, g := range b.Groups {
		c.cut.Groups = append(c.cut.Groups,
			cut.Group{ID: g.ID, Name: g.Name, Kind: g.Kind, Index: g.Index, Term: g.Term, Clock: g.Clock})
		must(t, b.Rows(t.Context(), g.ID, func(row cut.Row) error {
			c.rows[g.ID] = append(c.rows[g.ID], row)
			return nil
		}))
	}
	must(t, b.Blocks(t.Context(), func(id file.BlockID, data []byte) error {
		c.blocks[id] = bytes.Clone(data)
		return nil
	}))
	return c
}

// earlier returns a state in which the rows that changed selects had other values, and stood beside rows that are
// deleted since. No state machine could read either.
func (c cluster) earlier(changed func(g dc.GroupID, i int, row cut.Row) bool) cluster {
	e := cluster{cut: c.cut, rows: map[dc.GroupID][]cut.Row{}, blocks: c.blocks}
	for g, rows := range c.rows {
		for i, row := range rows {
			if changed(g, i, row) {
				row.Value = []byte("\xffoutdated")
				e.rows[g] = append(e.rows[g], row)
				row.Key = append(slices.Clip(row.Key), 0)
			}
			e.rows[g] = append(e.rows[g], row)
		}
	}
	return e
}

func (c cluster) Rows(_ context.Context, g dc.GroupID, _ []byte, fn func(cut.Row) error) error {
	for _, row := range c.rows[g] {
		if err := fn(row); err != nil {
			return err
		}
	}
	return nil
}

func (c cluster) Blocks(_ context.Context, fn func(cut.Block) error) error {
	for _, id := range slices.SortedFunc(maps.Keys(c.blocks), file.BlockID.Compare) {
		if err := fn(cut.Block{ID: id, Size: len(c.blocks[id])}); err != nil {
			return err
		}
	}
	return nil
}

func (c cluster) ReadBlock(_ context.Context, b cut.Block) ([]byte, error) {
	return c.blocks[b.ID], nil
}
func (cluster) Release(dc.GroupID) {}

// backUp stores the states one after the other in a new destination.
func backUp(t *testing.T, encrypted bool, states ...cluster) *destination {
	d, cfg := &destination{objects: map[string][]byte{}}, backup.WriterConfig{Cluster: states[0].cut.Cluster}
	if encrypted {
		//lint:ignore SA1019 backups may have X25519 keys
		id, err := age.GenerateX25519Identity()
		must(t, err)
		d.identities, cfg.Recipients = []age.Identity{id}, []string{id.Recipient().String()}
	}
	w, err := backup.OpenWriter(t.Context(), d, cfg)
	must(t, err)
	defer w.Close()
	for _, c := range states {
		_, err := w.Create(t.Context(), c.cut, c)
		must(t, err)
	}
	return d
}

// A target is a directory without a node's identity and Raft state.
type target string

func (t target) ShardDir(g dc.GroupID) string      { return filepath.Join(string(t), g.String()) }
func (t target) BlocksDir() string                 { return filepath.Join(string(t), "blocks") }
func (target) Seed(dc.GroupID, storage.Mark) error { return nil }

func (target) Found(_ context.Context, node dc.NodeID) ([]byte, error) {
	init := &command.MetaInit{
		Cluster: "new", Node: &command.MetaNode{Id: uint64(node)},
		Groups: []*command.MetaGroup{{Id: uint64(dc.MetaGroup)}},
	}
	return proto.Marshal(&command.MetaCommand{Version: meta.Version, Op: &command.MetaCommand_Init{Init: init}})
}

// reports has the problems that were reported, by subject.
type reports map[string]string

func (l reports) add(subject, problem string) { l[subject] += problem + "\n" }

func salvage(t *testing.T, b *backup.Backup, deferBlocks bool) (target, restore.Result, reports) {
	t.Helper()
	to, lost := target(t.TempDir()), reports{}
	result, err := restore.Salvage(t.Context(), b, to,
		restore.Options{ReserveBytes: 1, DeferBlocks: deferBlocks, Done: new(atomic.Int64), Report: lost.add})
	must(t, err)
	return to, result, lost
}
