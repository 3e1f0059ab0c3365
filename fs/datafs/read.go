package datafs

import (
	"context"
	"errors"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/blocks"
	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A read passes these functions, and each adds one thing:
//
//	FS.Read             the request: its handle, its locks, and its turn at a database
//	handle.fillPages    only for a read into the kernel's pages: what that kernel then has (pages.go)
//	handle.readCurrent  the file's latest version, unless the kernel has just asked for it
//	inode.read          a view: the committed content, and the buffered writes that lie over it
//	blocks.Cache.Read   the committed bytes

// changesSeen is how often a read starts over because a block that it wanted has been deleted by an overwrite.
const changesSeen = 5

// Read implements fuse.RawFileSystem.
func (f *FS) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	// The daemon's own thread reads for wakeWaiters, and has no handle of its own.
	if f.pages.Is(in.Pid) {
		m := f.member(file.Ino(in.NodeId))
		if m == nil || m.lacksTurn() {
			return nil, fuse.EIO
		}
		if h := m.user(); h != nil {
			in.Fh = h.number
		}
	}
	h, st := f.opened(&in.InHeader, in.NodeId, in.Fh)
	if h == nil {
		return nil, st
	}

	// Memory that the users of a database share is given to one connection at a time.
	if st := h.awaitTurn(cancel, in); !st.Ok() {
		return nil, st
	}
	fills := in.ReadFlags&fuse.READ_LOCKOWNER == 0 // only reads that bypass the kernel's cache name their lock owner
	checked := fills && h.needsReservation()
	if checked {
		if st := h.admitMapping(cancel, in); !st.Ok() {
			return nil, st
		}
	}

	// The request acts as the opener of its handle, who must have lost neither locks nor writes.
	ctx, stop, err := f.req.BeginOn(h.by, cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return nil, f.req.Status(ctx, err)
	}
	if _, err := h.guard(ctx); err != nil {
		return nil, f.req.Status(ctx, err)
	}
	if err := h.task.CheckRead(h.inode.ino); err != nil {
		return nil, f.req.Status(ctx, err)
	}

	// Read the bytes.
	var n int
	dst := buf[:min(len(buf), int(in.Size))]
	if fills {
		n, err = h.fillPages(ctx, in, dst)
	} else {
		n, err = h.readCurrent(ctx, in, dst)
	}
	if err != nil {
		return nil, f.req.Status(ctx, err)
	}

	// If they show that the file is such shared memory, it has to be reserved before the kernel gets them.
	recognized := h.recognize(int64(in.Offset), buf[:n])
	if recognized && fills && !checked {
		return f.Read(cancel, in, buf)
	}
	return fuse.ReadResultData(buf[:n]), fuse.OK
}

// readCurrent reads after a check of the file's version, unless the kernel has made that check.
func (h *handle) readCurrent(ctx context.Context, in *fuse.ReadIn, dst []byte) (int, error) {
	if h.direct || in.Flags&unix.O_DIRECT != 0 || h.inode.cutOff.Load() {
		if err := h.inode.refresh(ctx); err != nil {
			return 0, err
		}
	}
	return h.inode.read(ctx, int64(in.Offset), dst)
}

// read fills dst from off on; less than that only at the end of the file. A view covers one page of extents, so it
// repeats these steps:
//
//  1. Take a view at the first byte that is missing.
//  2. Read from it, without any lock.
//  3. If a block of it is gone, the file has changed meanwhile. Forget the content, and try again.
func (n *inode) read(ctx context.Context, off int64, dst []byte) (int, error) {
	got, tried := 0, uint64(0)
	for try := 0; got < len(dst); {
		v, err := n.look(ctx, off+int64(got), off+int64(len(dst)))
		if err != nil {
			return 0, err
		}
		m, err := n.readView(ctx, v, off+int64(got), dst[got:])
		if errors.Is(err, dc.NotFound) {
			n.forget(v.content)
			// A worker is refused a block as soon as the file has changed, so only tries at one version count.
			if version := v.content.Attr.Version; n.fs.cfg.Worker && version != tried {
				try, tried = 0, version
			}
			try++
			if try < changesSeen {
				continue
			}
			err = dc.Errorf(dc.Corrupt, "read", n.ino.String(), "a block of the file is lost: %w", err)
		}
		if err != nil {
			return 0, err
		}
		if m == 0 {
			break
		}
		got += m
	}
	return got, nil
}

// A view is what one read sees: committed content and what lies over it, taken at one moment.
type view struct {
	content *file.Content
	source  blocks.Source
	local   writes.View
}

// look takes a view for reading [off, end).
func (n *inode) look(ctx context.Context, off, end int64) (_ *view, err error) {
	for err == nil {
		n.mu.Lock()
		switch c := n.content; {
		case c == nil || off < c.From || off >= c.To:
			n.mu.Unlock()
			err = n.fetch(ctx, off)
		case n.writes.BeforeView(&n.last, n.bufferClaim) != writes.None:
			n.mu.Unlock()
			err = n.removeObstacle(ctx)
		default:
			v := &view{c, n.fs.blocks.SourceOf(ctx, n.ino, &n.last), n.writes.View(c.Attr.Size, off, end)}
			n.mu.Unlock()
			return v, nil
		}
	}
	return nil, err
}

// readView reads from a view, up to the end of what its content covers.
func (n *inode) readView(ctx context.Context, v *view, off int64, dst []byte) (int, error) {
	end := min(off+int64(len(dst)), v.local.Size)
	if end <= off {
		return 0, nil
	}
	if off < v.content.To && end > v.content.To {
		end = v.content.To
	}
	dst = dst[:end-off]
	if err := n.readPublished(ctx, v, off, dst); err != nil {
		return 0, err
	}
	if n.fs.extents != nil && blocks.Outdated(v.content.Extents, off, end, n.fs.extents.Outdated) {
		n.forget(v.content)
	}
	v.local.Overlay(off, dst)
	return len(dst), nil
}

// readPublished fills dst with the content of a view. A lost block is no error where buffered writes replace it.
func (n *inode) readPublished(ctx context.Context, v *view, off int64, dst []byte) error {
	read := func(from, to int64) error {
		return n.fs.blocks.Read(ctx, &v.source, &n.readers, v.content, from, dst[from-off:to-off])
	}
	end := off + int64(len(dst))
	if err := read(off, end); v.local.Empty() || !errors.Is(err, dc.Corrupt) && !errors.Is(err, dc.NotFound) {
		return err
	}
	for _, r := range v.local.Published(off, end) {
		if err := read(r.From, r.To); err != nil {
			return err
		}
	}
	return nil
}

// forget drops content that turned out to be old.
func (n *inode) forget(c *file.Content) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.content == c {
		n.content = nil
	}
}

// refresh asks whether the content known is the current one, for reads that the kernel does not check itself.
func (n *inode) refresh(ctx context.Context) error {
	a, err := n.fs.cfg.Service.Stat(ctx, n.ino, 0)
	if err == nil {
		_, err = n.settled(ctx, a)
	}
	return err
}

func timeOf(unixNano int64) time.Time { return time.Unix(0, unixNano) }
