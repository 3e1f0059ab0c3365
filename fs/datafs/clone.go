package datafs

import (
	"cmp"
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// CopyFileRange implements fuse.RawFileSystem. Bytes that lie in blocks are not copied: the other file gets references to the same blocks.
func (f *FS) CopyFileRange(cancel <-chan struct{}, in *fuse.CopyFileRangeIn) (uint32, fuse.Status) {
	from, fromStatus := f.opened(&in.InHeader, in.NodeId, in.FhIn)
	to, toStatus := f.opened(&in.InHeader, in.NodeIdOut, in.FhOut)
	if from == nil || to == nil {
		return 0, cmp.Or(fromStatus, toStatus)
	}
	ctx, stop, err := f.req.BeginOn(to.by, cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return 0, f.req.Status(ctx, err)
	}
	reader, stop, err := f.req.BeginOn(from.by, cancel, &in.InHeader)
	defer stop()
	if err == nil {
		_, err = from.guard(reader)
	}
	if err != nil {
		return 0, f.req.Status(reader, err)
	}
	c := file.Clone{
		From: from.inode.ino, To: to.inode.ino, FromOff: int64(in.OffIn), ToOff: int64(in.OffOut), Len: int64(min(in.Len, 1<<30)), Mtime: nowNano(),
	}
	if c.FromOff < 0 || c.ToOff < 0 || c.ToOff > file.MaxFileBytes-c.Len {
		return 0, f.req.Status(ctx, dc.Errorf(dc.TooLarge, "copy", to.inode.ino.String(),
			"offset %d is beyond the limit of %d for a file", in.OffOut, int64(file.MaxFileBytes)))
	}
	if err := from.inode.flush(ctx); err != nil && dc.KindOf(err) != dc.Stale {
		return 0, f.req.Status(ctx, err)
	}
	room, err := to.inode.quota.ReserveCopy(ctx, &c)
	if err != nil {
		return 0, f.req.Status(ctx, err)
	}
	defer room.Release()
	if err := to.beforeChange(ctx, &in.InHeader); err != nil {
		return 0, f.req.Status(ctx, err)
	}
	ctx, err = to.guard(ctx)
	if err != nil {
		return 0, f.req.Status(ctx, err)
	}
	n, err := to.inode.clone(dc.WithFence(ctx, to.condition()), c)
	switch {
	case dc.KindOf(err) == dc.Unsupported, dc.KindOf(err) == dc.Conflict:
		// The next call publishes it, so it had better fill a block.
		n, err = to.inode.copyFrom(ctx, from.inode, to, c, dc.MaxBlockBytes)
	case err == nil && n == 0:
		n, err = to.inode.copyFrom(ctx, from.inode, to, c, dc.InlineFileBytes)
	}
	if to.inode.afterChange(ctx, to.pages); err == nil && to.sync {
		err = to.fsync(ctx, cancel, &in.InHeader)
	}
	return uint32(n), f.req.Status(ctx, err)
}

// clone publishes what was written to n, and then has as much of c done as can be done with blocks.
func (n *inode) clone(ctx context.Context, c file.Clone) (done int64, err error) {
	if err := n.begin(ctx); err != nil {
		return 0, err
	}
	defer n.end()
	if err := n.concerns(dc.FenceOf(ctx), n.publish(ctx)); err != nil {
		return 0, err
	}
	if err := n.fs.guardClone(ctx, &c); err != nil {
		return 0, err
	}
	for done < c.Len {
		part := c
		part.FromOff, part.ToOff, part.Len = c.FromOff+done, c.ToOff+done, c.Len-done
		m, attr, err := n.fs.cfg.Service.Clone(ctx, part)
		if err != nil && done > 0 {
			break
		}
		if err != nil {
			return 0, err
		}
		n.replaced(attr, m > 0)
		c.Mtime++ // each part is a revision of its own
		if c.IfTo.Version != 0 {
			c.IfTo = attr.Revision()
		}
		if done += m; m == 0 {
			break
		}
	}
	return done, nil
}

// replaced takes in that n's content is another, of which only attributes are known. own says that this node
// has made that version.
func (n *inode) replaced(a file.Attr, own bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.unsynced.Cloned(); own {
		n.writes.Changed(&a, nil)
	}
	if a.Version >= n.last.Version {
		n.setLastLocked(a)
	}
}

// copyFrom copies up to most bytes that cannot be shared: they lie in no block, or the files are in two slots.
func (n *inode) copyFrom(ctx context.Context, from *inode, to *handle, c file.Clone, most int64) (int64, error) {
	if err := from.refresh(ctx); err != nil {
		return 0, err
	}
	buf := make([]byte, min(c.Len, most))
	m, err := from.read(ctx, c.FromOff, buf)
	if err != nil || m == 0 {
		return 0, err
	}
	return int64(m), to.bufferBytes(ctx, placement{off: c.ToOff}, buf[:m])
}
