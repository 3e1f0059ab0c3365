package datafs

import (
	"context"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/extents"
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
	ctx, stop, err := f.req.BeginOn(h.by, cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	seek := h.inode.seek
	if !h.inode.collectStores(ctx, nil) { // a store through a mapping may have filled any hole
		seek = h.inode.seekWithoutHoles
	}
	off, err := seek(dc.WithFence(ctx, h.condition()), int64(in.Offset), in.Whence == unix.SEEK_DATA)
	if err != nil {
		return f.req.Status(ctx, err)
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
	return extents.Seek(ctx, n.ino, func(ctx context.Context, at int64) (*file.Content, error) {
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
	return extents.Seek(ctx, n.ino, func(context.Context, int64) (*file.Content, error) { return whole, nil }, off, data)
}
