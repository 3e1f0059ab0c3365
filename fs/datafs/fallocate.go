package datafs

import (
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Fallocate implements fuse.RawFileSystem. Under a quota of bytes it fills holes, which reserves their room. Elsewhere
// allocating only extends the file: no write can be promised room on the disks, since each makes a new block.
func (f *FS) Fallocate(cancel <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	h, st := f.opened(&in.InHeader, in.NodeId, in.Fh)
	if h == nil {
		return st
	}
	ctx, stop, err := f.req.BeginOn(h.by, cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	ctx, err = h.guard(ctx)
	if err != nil {
		return f.req.Status(ctx, err)
	}
	ctx = dc.WithFence(ctx, h.condition())
	off, end := int64(in.Offset), int64(in.Offset+in.Length)
	if off < 0 || end < off || end > file.MaxFileBytes {
		return fuse.Status(unix.EFBIG)
	}
	const keep, punchHole, zero = unix.FALLOC_FL_KEEP_SIZE, unix.FALLOC_FL_PUNCH_HOLE, unix.FALLOC_FL_ZERO_RANGE
	n, punches := h.inode, in.Mode == punchHole|keep
	if !punches && in.Mode&^(keep|zero) != 0 {
		return fuse.Status(unix.EOPNOTSUPP)
	}
	fills := !punches && n.hasByteQuota(ctx)
	if fills {
		room, err := n.quota.ReserveRange(ctx, off, end-off)
		if err != nil {
			return f.req.Status(ctx, err)
		}
		defer room.Release()
	}
	if err := h.beforeChange(ctx, &in.InHeader); err != nil {
		return f.req.Status(ctx, err)
	}
	defer n.afterChange(ctx, h.pages)
	if punches || in.Mode&zero != 0 {
		if err := n.punchHole(ctx, off, end, in.Mode == zero); err != nil {
			return f.req.Status(ctx, err)
		}
		h.pages.Twins.Zeroed(off, end)
	}
	if fills {
		err = n.fillHoles(ctx, off, end, in.Mode&keep != 0)
	}
	if err == nil && in.Mode == 0 {
		err = n.extend(ctx, end)
	}
	if in.Mode&keep == 0 { // the other kernels need the size
		n.pages.Changed(h.pages, true, true)
	}
	return f.req.Status(ctx, err)
}

// extend makes the file at least size bytes long.
func (n *inode) extend(ctx context.Context, size int64) error {
	return n.commitNow(ctx, func(file.Attr) file.Commit { return file.Commit{Size: size} })
}

// punchHole zeroes [off, end) and gives its room back.
func (n *inode) punchHole(ctx context.Context, off, end int64, extend bool) error {
	reserves := !extend && n.fs.cfg.Formats.Check(dc.Format013) == nil && n.hasByteQuota(ctx)
	return n.commitNow(ctx, func(a file.Attr) file.Commit {
		var c file.Commit
		if extend {
			c.Size = end
		}
		if reserves && end > a.Size && a.Allocated > 0 { // fillHoles may have put extents beyond the end
			c.Pieces, c.KeepSize = []file.Piece{{Off: off, Len: end - off}}, true
		} else if to := min(end, a.Size); to > off {
			c.Pieces = []file.Piece{{Off: off, Len: to - off}}
		}
		return c
	})
}

// commitNow publishes what was written and then a change that depends on the size.
func (n *inode) commitNow(ctx context.Context, change func(file.Attr) file.Commit) error {
	if err := n.begin(ctx); err != nil {
		return err
	}
	defer n.end()
	if err := n.concerns(dc.FenceOf(ctx), n.publish(ctx)); err != nil {
		return err
	}
	a, err := n.fs.cfg.Service.Stat(ctx, n.ino, 0)
	if err != nil {
		return err
	}
	c := change(a)
	if len(c.Pieces) == 0 && c.Size <= a.Size {
		return nil
	}
	c.Ino, c.Mtime = n.ino, nowNano()
	attr, err := n.fs.cfg.Service.Commit(ctx, c)
	if err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(c.Pieces) > 0 {
		n.changedAroundPagesLocked()
	}
	n.changedLocked(&c, attr)
	return nil
}
