package datafs

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/extents"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	// quotaMoveTimeout is how long a rename may take to count a tree that enters a quota.
	quotaMoveTimeout = 25 * time.Second
	// maxQuotaCopyBytes is how much one copy_file_range adds to a quota.
	maxQuotaCopyBytes = 64 * dc.MiB
)

// quotasOf returns the quotas of an inode that the kernel has looked at. A node that has seen none asks nobody.
func (f *FS) quotasOf(ctx context.Context, ino file.Ino) ([]file.Ino, error) {
	if !f.quotas.seen.Load() {
		a, _ := f.cfg.Service.Leased(ino)
		if f.quotas.note(a); a.Quotas == "" {
			return nil, nil
		}
	}
	a, err := f.cfg.Service.Stat(ctx, ino, 0)
	if dc.KindOf(err) == dc.Stale { // the change itself gives the right error
		return nil, nil
	}
	return a.Quotas.Dirs(), err
}

// reserveIn finds room for new files in a directory.
func (f *FS) reserveIn(ctx context.Context, dir file.Ino, need file.Amount) (reservation, error) {
	if f.isTrashed(ctx, dir) {
		return nil, errNameInTrash
	}
	quotas, err := f.quotasOf(ctx, dir)
	if err != nil {
		return nil, err
	}
	return f.reserve(ctx, dir, quotas, need)
}

// reserveClone is reserveIn for a clone, which first waits for an earlier one to be counted.
func (f *FS) reserveClone(ctx context.Context, dir file.Ino, need file.Amount) (reservation, error) {
	if quotas, _ := f.quotasOf(ctx, dir); len(quotas) > 0 {
		wait, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		defer cancel()
		_ = f.awaitCounted(wait, quotas...) // otherwise it goes by what has been counted
	}
	return f.reserveIn(ctx, dir, need)
}

// makeInQuota is Service.Make within the quotas. A file without a name counts as a file once it is linked.
func (f *FS) makeInQuota(ctx context.Context, m file.Make) (a file.Attr, existed bool, err error) {
	if !m.Nameless {
		room, err := f.reserveIn(ctx, m.Dir, file.Amount{Files: 1})
		defer room.release()
		if errors.Is(err, dc.OverQuota) {
			if _, absent := f.cfg.Service.Lookup(ctx, m.Dir, m.Name); absent == nil { // another node has made it
				err = nil
			}
		}
		if err != nil {
			return a, false, err
		}
	}
	a, existed, err = f.cfg.Service.Make(ctx, m)
	f.quotas.note(a)
	return a, existed, err
}

// attr returns the attributes that were heard last, without what is buffered.
func (n *inode) attr() file.Attr {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.last
}

// growth returns the file's quotas and at most how many bytes a write adds. An off of -1 is the end of the file.
func (n *inode) growth(ctx context.Context, off, length int64) (file.Quotas, int64) {
	if !n.dirtySince(0) { // it may have been open for long; otherwise the next commit brings a new quota
		if a, left := n.fs.cfg.Service.Leased(n.ino); left > 0 {
			if last := n.attr(); a.Quotas != last.Quotas || a.Quotas != "" && a.Version != last.Version {
				n.saw(a)
			}
		}
	}
	a := n.attr()
	if off >= 0 && a.Allocated == a.Size {
		length = min(length, max(off+length-a.Size, 0))
	}
	return n.limits(ctx, a), length
}

// exactGrowth is growth from the file's present state. It leaves out all bytes that replace others.
func (n *inode) exactGrowth(ctx context.Context, off, length int64) (file.Quotas, int64, error) {
	a, err := n.fs.cfg.Service.Stat(ctx, n.ino, 0)
	if err == nil {
		a, err = n.settled(ctx, a)
	}
	if err != nil {
		return "", 0, err
	}
	if off < 0 {
		off = a.Size
	}
	var added int64
	for at, end := off, off+length; at < end; {
		c, err := n.fs.cfg.Service.Content(ctx, n.ino, at)
		if err != nil {
			return "", 0, err
		}
		for from, to := range extents.Holes(&c, at, end) {
			added += to - from
		}
		at = c.To
	}
	return n.limits(ctx, n.attr()), added, nil
}

// reserveRange finds room for writing length bytes at off, or at the end if that is -1.
func (n *inode) reserveRange(ctx context.Context, off, length int64) (reservation, error) {
	quotas, most := n.growth(ctx, off, length)
	room, refusal := n.fs.reserve(ctx, n.ino, quotas.Dirs(), file.Amount{Bytes: most})
	if !errors.Is(refusal, dc.OverQuota) && !errors.Is(refusal, dc.Denied) { // the file may have left that quota
		return room, refusal
	}
	now, exact, err := n.exactGrowth(n.fs.node.AsDaemon(ctx), off, length)
	if err != nil || now == quotas && exact == most {
		return nil, refusal
	}
	return n.fs.reserve(ctx, n.ino, now.Dirs(), file.Amount{Bytes: exact})
}

// reservePart is reserveRange for a call that may write less than it was asked to. It returns how much that is.
func (n *inode) reservePart(ctx context.Context, off, length int64) (reservation, int64, error) {
	for {
		room, err := n.reserveRange(ctx, off, length)
		over, ok := errors.AsType[quotaError](err)
		free := over.limit.Minus(over.used).Bytes
		if !ok || free == 0 || free >= length {
			return room, length, err
		}
		length = free
	}
}

// reserveWrite finds room for a write request, and returns how many of its bytes to take.
func (n *inode) reserveWrite(ctx context.Context, in *fuse.WriteIn, length int64) (reservation, int64, error) {
	off := int64(in.Offset)
	switch {
	case in.WriteFlags&fuse.WRITE_CACHE != 0: // the kernel would not notice a short write of mapped pages
	case in.Flags&unix.O_APPEND != 0: // an append lands whole or not at all
		off = -1
	default:
		return n.reservePart(ctx, off, length)
	}
	room, err := n.reserveRange(ctx, off, length)
	return room, length, err
}

// reserveCopy finds room for a copy into n, and shortens it to that.
func (n *inode) reserveCopy(ctx context.Context, c *file.Clone) (room reservation, err error) {
	if n.limits(ctx, n.attr()) != "" {
		c.Len = min(c.Len, maxQuotaCopyBytes)
	}
	room, c.Len, err = n.reservePart(ctx, c.ToOff, c.Len)
	return room, err
}

// reserveLink finds room for another name of a file.
func (f *FS) reserveLink(ctx context.Context, ino, dir file.Ino) (reservation, error) {
	if f.isTrashed(ctx, dir) {
		return nil, errNameInTrash
	}
	quotas, err := f.quotasOf(ctx, dir)
	if err != nil || len(quotas) == 0 {
		return nil, err
	}
	a, err := f.cfg.Service.Stat(ctx, ino, 0)
	if err != nil {
		return nil, err
	}
	if err := f.checkQuotaDepth(ctx, dir, quotas); err != nil {
		return nil, err
	}
	entered := slices.DeleteFunc(slices.Clone(quotas), a.Quotas.Has)
	room, err := f.reserve(ctx, dir, entered, file.Amount{Bytes: a.Allocated, Files: int64(min(a.Nlink, 1))})
	if err != nil || a.Nlink > 0 {
		return room, err
	}
	named, err := f.reserve(ctx, dir, quotas, file.Amount{Files: 1})
	return room.and(named, err)
}

// and joins r with the result of another reservation, or releases it if that has failed.
func (r reservation) and(more reservation, err error) (reservation, error) {
	if err != nil {
		r.release()
		return nil, err
	}
	return append(r, more...), nil
}

// A renameEnd is one of the two names of a rename.
type renameEnd struct {
	dir    file.Ino
	name   string
	quotas []file.Ino // of dir
	attr   file.Attr  // zero if the name is free
}

// reserveRename finds room for what a rename brings into quotas. It has a deadline of its own, since it may have to
// count a tree. If that takes too long, EXDEV makes mv(1) copy the tree.
func (f *FS) reserveRename(cancel <-chan struct{}, in *fuse.RenameIn, name, newName string) (reservation, fuse.Status) {
	if in.NodeId == in.Newdir && in.Flags&unix.RENAME_WHITEOUT == 0 || !f.quotas.seen.Load() {
		return nil, fuse.OK
	}
	ctx, stop := f.req.Context(cancel, &in.InHeader, quotaMoveTimeout)
	defer stop()
	from, to := &renameEnd{dir: file.Ino(in.NodeId), name: name}, &renameEnd{dir: file.Ino(in.Newdir), name: newName}
	if err := f.loadRenameEnds(ctx, from, to); err != nil {
		return nil, f.req.Status(ctx, err)
	}
	room, err := f.reserveMove(ctx, from, to)
	switch {
	case errors.Is(ctx.Err(), context.DeadlineExceeded) && err != nil:
		err = dc.Errorf(dc.CrossDevice, "rename", name, "the tree could not be counted for its new quota; copy it")
	case err != nil:
	case in.Flags&unix.RENAME_EXCHANGE != 0:
		room, err = room.and(f.reserveMove(ctx, to, from))
	case in.Flags&unix.RENAME_WHITEOUT != 0:
		room, err = room.and(f.reserve(ctx, from.dir, from.quotas, file.Amount{Files: 1}))
	}
	return room, f.req.Status(ctx, err)
}

// loadRenameEnds looks the names up only if their directories are in different quotas.
func (f *FS) loadRenameEnds(ctx context.Context, from, to *renameEnd) (err error) {
	ctx, cancel := context.WithTimeout(ctx, f.req.Timeout())
	defer cancel()
	if err := f.rights.Admit(ctx); err != nil {
		return err
	}
	if from.quotas, err = f.quotasOf(ctx, from.dir); err != nil {
		return err
	}
	if to.quotas, err = f.quotasOf(ctx, to.dir); err != nil {
		return err
	}
	if err := f.checkQuotaDepth(ctx, to.dir, to.quotas); err != nil || slices.Equal(from.quotas, to.quotas) {
		return err
	}
	for _, end := range []*renameEnd{from, to} {
		a, err := f.cfg.Service.Lookup(ctx, end.dir, end.name)
		if err != nil && dc.KindOf(err) != dc.NotFound {
			return err
		}
		end.attr = f.saw(a)
		if n := f.open(a.Ino); n != nil && n.dirtySince(0) { // buffered bytes may replace others
			if err := unlessRefused(n.flush(ctx)); err != nil {
				return err
			}
			end.attr = f.saw(n.attr())
		}
	}
	return nil
}

// reserveMove finds room for what has the name from, in place of what has the name to.
func (f *FS) reserveMove(ctx context.Context, from, to *renameEnd) (reservation, error) {
	entered := slices.DeleteFunc(slices.Clone(to.quotas), from.attr.Quotas.Has)
	if from.attr.Ino == 0 || len(entered) == 0 {
		return nil, nil
	}
	if from.attr.IsDir() { // an earlier move must be counted first, be it into the quota or of this tree out of it
		brief, cancel := context.WithTimeout(ctx, quotaSettleWait)
		_ = f.publishDirty(brief) // what cannot be published may lie elsewhere
		cancel()
		if err := f.awaitCounted(ctx, entered...); err != nil {
			return nil, err
		}
	}
	moved, err := f.measure(ctx, from.attr)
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
		if freed, err = f.measure(ctx, to.attr); err != nil {
			return nil, err
		}
	}
	var room reservation
	for _, dir := range entered {
		need := moved.newTo(dir).Minus(freed.Amount)
		part, err := f.reserve(ctx, to.dir, []file.Ino{dir}, need)
		if part == nil { // for releaseCounted
			part = reservation{{account: f.account(dir)}}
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
func (f *FS) measure(ctx context.Context, a file.Attr) (m measured, _ error) {
	if !a.IsDir() {
		return measured{Amount: file.Amount{Bytes: a.Allocated, Files: 1}}, nil
	}
	scan := f.cfg.Service.Tally(a.Ino, false)
	defer scan.Close()
	t, err := scan.Run(f.node.AsDaemon(ctx))
	if err == nil && t.Unlisted > 0 {
		err = dc.Errorf(dc.CrossDevice, "rename", "", "the tree cannot be listed to count it for its new quota")
	}
	m.Amount = file.Amount{Bytes: t.Bytes, Files: t.Files}
	m.scan, _ = scan.(quotaScan)
	return m, err
}

// releaseCounted is release for a call that may have added a tree. It gives the leaders a moment to count that.
func (r reservation) releaseCounted(ctx context.Context) {
	if len(r) == 0 {
		return
	}
	defer r.release()
	f := r[0].account.fs
	defer f.refreshWriters(ctx)
	ctx, cancel := context.WithTimeout(ctx, quotaSettleWait)
	defer cancel()
	for _, part := range r {
		if part.amount.Files > 1 {
			_ = f.awaitCounted(ctx, part.account.dir) // the count goes on without the caller
		}
	}
}

// refreshWriters lets the files that are open for writing on this node learn of new quotas before their next write.
func (f *FS) refreshWriters(ctx context.Context) {
	f.mu.Lock()
	open := slices.Collect(maps.Values(f.inodes))
	f.mu.Unlock()
	ctx, cancel := context.WithTimeout(f.node.AsDaemon(ctx), quotaSettleWait)
	defer cancel()
	for _, n := range open {
		if file.Claim(n.inUse.Load())&file.ClaimWrite != 0 {
			// The count can be complete before the file's lease is revoked. A check of access is never answered from it.
			_, _ = f.cfg.Service.Stat(ctx, n.ino, unix.W_OK)
			_ = n.refresh(ctx) // otherwise it learns at its next commit
		}
	}
}
