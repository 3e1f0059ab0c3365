package quota

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// MoveTimeout is how long a rename may take to count a tree that enters a quota.
const MoveTimeout = 25 * time.Second

// A renameEnd is one of the two names of a rename.
type renameEnd struct {
	dir    file.Ino
	name   string
	quotas []file.Ino // of dir
	attr   file.Attr  // zero if the name is free
}

// Concerns tells whether a rename may bring something into a quota.
func (q *Accounts) Concerns(in *fuse.RenameIn) bool {
	return (in.NodeId != in.Newdir || in.Flags&unix.RENAME_WHITEOUT != 0) && q.seen.Load()
}

// ReserveRename finds room for that. It may have to count a tree, for which ctx is to allow MoveTimeout. If that is not
// enough, dc.CrossDevice makes mv(1) copy the tree.
func (q *Accounts) ReserveRename(ctx context.Context, in *fuse.RenameIn, name, newName string) (Reservation, error) {
	from, to := &renameEnd{dir: file.Ino(in.NodeId), name: name}, &renameEnd{dir: file.Ino(in.Newdir), name: newName}
	if err := q.loadRenameEnds(ctx, from, to); err != nil {
		return nil, err
	}
	room, err := q.reserveMove(ctx, from, to)
	switch {
	case errors.Is(ctx.Err(), context.DeadlineExceeded) && err != nil:
		err = dc.Errorf(dc.CrossDevice, "rename", name, "the tree could not be counted for its new quota; copy it")
	case err != nil:
	case in.Flags&unix.RENAME_EXCHANGE != 0:
		room, err = room.and(q.reserveMove(ctx, to, from))
	case in.Flags&unix.RENAME_WHITEOUT != 0:
		room, err = room.and(q.reserve(ctx, from.dir, from.quotas, file.Amount{Files: 1}))
	}
	return room, err
}

// loadRenameEnds looks the names up only if their directories are in different quotas.
func (q *Accounts) loadRenameEnds(ctx context.Context, from, to *renameEnd) (err error) {
	ctx, cancel := context.WithTimeout(ctx, q.core.Timeout())
	defer cancel()
	if from.quotas, err = q.quotasOf(ctx, from.dir); err != nil {
		return err
	}
	if to.quotas, err = q.quotasOf(ctx, to.dir); err != nil {
		return err
	}
	if err := q.checkQuotaDepth(ctx, to.dir, to.quotas); err != nil || slices.Equal(from.quotas, to.quotas) {
		return err
	}
	for _, end := range []*renameEnd{from, to} {
		a, err := q.node.Lookup(ctx, end.dir, end.name)
		if err != nil && dc.KindOf(err) != dc.NotFound {
			return err
		}
		if end.attr, err = q.core.Publish(ctx, a); err != nil { // buffered bytes may replace others
			return err
		}
	}
	return nil
}

// reserveMove finds room for what has the name from, in place of what has the name to.
//
//  1. Find the quotas that it enters. Those that hold both names count it already.
//  2. Measure it, and what it replaces.
//  3. Reserve the difference in each of those quotas.
func (q *Accounts) reserveMove(ctx context.Context, from, to *renameEnd) (Reservation, error) {
	entered := slices.DeleteFunc(slices.Clone(to.quotas), from.attr.Quotas.Has)
	if from.attr.Ino == 0 || len(entered) == 0 {
		return nil, nil
	}
	if from.attr.IsDir() { // an earlier move must be counted first, be it into the quota or of this tree out of it
		brief, cancel := context.WithTimeout(ctx, settleWait)
		_ = q.core.PublishAll(brief) // what cannot be published may lie elsewhere
		cancel()
		if err := q.awaitCounted(ctx, entered...); err != nil {
			return nil, err
		}
	}
	moved, err := q.measure(ctx, from.attr)
	if err != nil {
		return nil, err
	}
	if depth := moved.quotaDepth() - len(from.quotas) + len(to.quotas); moved.quotaDepth() > 0 &&
		depth > file.MaxNestedQuotas {
		return nil, dc.Errorf(dc.OverQuota, "rename", from.name,
			"a directory of the tree would lie in %d quotas, and the limit is %d", depth, file.MaxNestedQuotas)
	}
	var freed measured
	if to.attr.Nlink == 1 || to.attr.IsDir() {
		if freed, err = q.measure(ctx, to.attr); err != nil {
			return nil, err
		}
	}
	var room Reservation
	for _, dir := range entered {
		need := moved.newTo(dir).Minus(freed.Amount)
		part, err := q.reserve(ctx, to.dir, []file.Ino{dir}, need)
		if part == nil { // for ReleaseCounted
			part = Reservation{{account: q.accountOf(dir)}}
		}
		if room, err = room.and(part, err); err != nil {
			return nil, err
		}
	}
	return room, nil
}

// A quotaScan is a file.Tallier that also tells of the quotas that it has met. That of client.Data is one.
type quotaScan interface {
	QuotaDepth() int
	LinkedIn(quota file.Ino) file.Amount
}

// measured is the size of a file or tree.
type measured struct {
	file.Amount
	scan quotaScan // nil for a file
}

// quotaDepth is the most quotas that hold in any of its directories which has one of its own.
func (m measured) quotaDepth() int {
	if m.scan == nil {
		return 0
	}
	return m.scan.QuotaDepth()
}

// newTo leaves out the files that a quota counts already, under other names.
func (m measured) newTo(quota file.Ino) file.Amount {
	if m.scan == nil {
		return m.Amount
	}
	return m.Minus(m.scan.LinkedIn(quota))
}

// measure counts a file or a tree. A worker can count only what the caller may list.
func (q *Accounts) measure(ctx context.Context, a file.Attr) (m measured, _ error) {
	if !a.IsDir() {
		return measured{Amount: file.Amount{Bytes: a.Allocated, Files: 1}}, nil
	}
	scan := q.node.Tally(a.Ino, false)
	defer scan.Close()
	t, err := scan.Run(q.node.AsDaemon(ctx))
	if err == nil && t.Unlisted > 0 {
		err = dc.Errorf(dc.CrossDevice, "rename", "", "the tree cannot be listed to count it for its new quota")
	}
	m.Amount = file.Amount{Bytes: t.Bytes, Files: t.Files}
	m.scan, _ = scan.(quotaScan)
	return m, err
}
