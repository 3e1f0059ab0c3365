package datafs

import (
	"context"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func nowNano() int64 { return time.Now().UnixNano() }

// Lseek implements fuse.RawFileSystem for SEEK_DATA and SEEK_HOLE.
func (f *FS) Lseek(cancel <-chan struct{}, in *fuse.LseekIn, out *fuse.LseekOut) fuse.Status {
	h, st := f.opened(&in.InHeader, in.NodeId, in.Fh)
	if h == nil {
		return st
	}
	ctx, stop, err := f.beginOn(h.by, cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.status(ctx, err)
	}
	seek := h.inode.seek
	if !h.inode.collectStores(ctx, nil) { // a store through a mapping may have filled any hole
		seek = h.inode.seekWithoutHoles
	}
	off, err := seek(dc.WithFence(ctx, h.condition()), int64(in.Offset), in.Whence == unix.SEEK_DATA)
	if err != nil {
		return f.status(ctx, err)
	}
	out.Offset = uint64(off)
	return fuse.OK
}

// seek finds the first offset from off on that is in data, or in a hole (the end of the file is one).
func (n *inode) seek(ctx context.Context, off int64, data bool) (int64, error) {
	if err := n.concerns(dc.FenceOf(ctx), n.flush(ctx)); err != nil {
		return 0, err
	}
	if err := n.refresh(ctx); err != nil {
		return 0, err
	}
	return seekIn(ctx, n.ino, func(ctx context.Context, at int64) (*file.Content, error) {
		v, err := n.look(ctx, at, at)
		if err != nil {
			return nil, err
		}
		return v.content, nil
	}, off, data)
}

// seekWithoutHoles is seek that takes the whole file for data, as lseek(2) allows.
func (n *inode) seekWithoutHoles(ctx context.Context, off int64, data bool) (int64, error) {
	if err := n.refresh(ctx); err != nil {
		return 0, err
	}
	a := n.saw(n.attr())
	whole := &file.Content{Attr: a, To: a.Size, Extents: []file.Extent{{Len: a.Size}}}
	return seekIn(ctx, n.ino, func(context.Context, int64) (*file.Content, error) { return whole, nil }, off, data)
}

// seekIn is seek in committed content, of which contentAt gives the page at an offset.
func seekIn(
	ctx context.Context, ino file.Ino, contentAt func(context.Context, int64) (*file.Content, error),
	off int64, data bool,
) (int64, error) {
	if off < 0 {
		return 0, dc.Errorf(dc.NoDevice, "lseek", ino.String(), "offset %d is before the beginning of the file", off)
	}
	for at := off; ; {
		c, err := contentAt(ctx, at)
		if err != nil {
			return 0, err
		}
		if at >= c.Attr.Size {
			if off >= c.Attr.Size || data {
				return 0, dc.Errorf(dc.NoDevice, "lseek", ino.String(), "no data from offset %d on", off)
			}
			return c.Attr.Size, nil
		}
		in, next := false, min(c.To, c.Attr.Size) // whether at is in data, and where that may change
		if c.InlineOff <= at && at < c.InlineEnd() {
			in, next = true, min(next, c.InlineEnd())
		} else if at < c.InlineOff {
			next = min(next, c.InlineOff)
		}
		for _, e := range c.Extents {
			switch {
			case e.Off <= at && at < e.End():
				in, next = true, e.End()
			case at < e.Off && !in:
				next = min(next, e.Off)
			}
		}
		if in == data {
			return at, nil
		}
		at = next
	}
}
