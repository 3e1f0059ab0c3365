package snapshots

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/blocks"
	"missingos/fs/datafs/internal/extents"
	"missingos/fs/datafs/internal/request"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const staleStatus = fuse.Status(unix.ESTALE)

// A snapshotHandle is an open file of a snapshot.
type snapshotHandle struct {
	snapshotFile
	by      *request.Opener
	reader  file.SnapshotReader
	readers blocks.Readers
	page    atomic.Pointer[file.Content] // the extents that were fetched last
}

func (s *Tree) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if in.Flags&unix.O_ACCMODE != unix.O_RDONLY {
		return fuse.EROFS
	}
	return s.on(cancel, &in.InHeader, func(ctx context.Context, n *snapshotNode) (err error) {
		h := &snapshotHandle{snapshotFile: n.snapshotFile, reader: s.service.InSnapshot(n.snapshot)}
		want := n.access(file.Rights(request.Access(in.Flags)))
		if h.by, err = s.cfg.Requests.NewOpener(ctx, &in.InHeader, want); err != nil {
			return err
		}
		if _, err := h.contentAt(ctx, 0); err != nil {
			return err
		}
		out.Fh, out.OpenFlags = s.cfg.Core.NextHandle(), fuse.FOPEN_KEEP_CACHE|fuse.FOPEN_NOFLUSH
		// Every read is to be checked, as for a live file.
		if in.Flags&request.OpenExec == 0 && s.cfg.Core.MapsDirect() {
			out.OpenFlags |= fuse.FOPEN_DIRECT_IO
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.files[out.Fh] = h
		s.recordLocked(out.Fh, in.NodeId, n, h)
		return nil
	})
}

func (s *Tree) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.files, in.Fh)
	s.cfg.Core.Forget(in.Fh)
}

// onHandle serves a request on an open file.
func (s *Tree) onHandle(
	cancel <-chan struct{}, in *fuse.InHeader, fh uint64, do func(context.Context, *snapshotHandle) error,
) fuse.Status {
	s.mu.Lock()
	h := s.files[fh]
	s.mu.Unlock()
	if h == nil {
		return staleStatus
	}
	ctx, stop, err := s.cfg.Requests.BeginOn(h.by, cancel, in)
	defer stop()
	ctx = file.WithSnapshot(ctx, h.snapshot)
	if err == nil && h.page.Load() == nil { // an earlier daemon has opened it
		_, err = h.contentAt(ctx, 0)
	}
	if err == nil {
		err = do(ctx, h)
	}
	return s.cfg.Requests.Status(ctx, err)
}

func (s *Tree) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	st := s.onHandle(cancel, &in.InHeader, in.Fh, func(ctx context.Context, h *snapshotHandle) error {
		off := int64(in.Offset)
		buf = buf[:max(0, min(int64(len(buf)), int64(in.Size), h.page.Load().Attr.Size-off))]
		return h.read(ctx, s.cfg.Blocks, off, buf)
	})
	if st != fuse.OK {
		return nil, st
	}
	return fuse.ReadResultData(buf), fuse.OK
}

func (s *Tree) Lseek(cancel <-chan struct{}, in *fuse.LseekIn, out *fuse.LseekOut) fuse.Status {
	return s.onHandle(cancel, &in.InHeader, in.Fh, func(ctx context.Context, h *snapshotHandle) error {
		off, err := extents.Seek(ctx, h.ino, h.contentAt, int64(in.Offset), in.Whence == unix.SEEK_DATA)
		out.Offset = uint64(off)
		return err
	})
}

// read fills all of dst.
func (h *snapshotHandle) read(ctx context.Context, cache *blocks.Cache, off int64, dst []byte) error {
	for len(dst) > 0 {
		c, err := h.contentAt(ctx, off)
		if err != nil {
			return err
		}
		n := min(int64(len(dst)), c.To-off)
		if err := h.readPage(ctx, cache, c, off, dst[:n]); err != nil {
			return err
		}
		off, dst = off+n, dst[n:]
	}
	return nil
}

// readPage fills dst, which lies within the extents of c.
func (h *snapshotHandle) readPage(
	ctx context.Context, cache *blocks.Cache, c *file.Content, off int64, dst []byte,
) error {
	src := cache.SourceOf(ctx, h.ino, &c.Attr)
	err := cache.Read(ctx, &src, &h.readers, c, off, dst)
	if !errors.Is(err, dc.NotFound) {
		return err
	}
	if _, dropped := h.reader.Stat(ctx, h.ino); dropped != nil {
		return dropped
	}
	return dc.Errorf(dc.Corrupt, "read", h.ino.String(), "a block of the file is lost: %w", err)
}

// contentAt gives content whose extents are known at an offset.
func (h *snapshotHandle) contentAt(ctx context.Context, off int64) (*file.Content, error) {
	if c := h.page.Load(); c != nil && c.From <= off && off < c.To {
		return c, nil
	}
	c, err := h.reader.Content(ctx, h.ino, off)
	if err == nil {
		h.page.Store(&c)
	}
	return &c, err
}
