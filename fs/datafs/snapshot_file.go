package datafs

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

func (s *snapshotFS) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if in.Flags&unix.O_ACCMODE != unix.O_RDONLY {
		return fuse.EROFS
	}
	return s.on(cancel, &in.InHeader, func(ctx context.Context, n *snapshotNode) (err error) {
		h := &snapshotHandle{snapshotFile: n.snapshotFile, reader: s.service.InSnapshot(n.snapshot)}
		if h.by, err = s.fs.req.NewOpener(ctx, &in.InHeader, n.access(file.Rights(request.Access(in.Flags)))); err != nil {
			return err
		}
		if _, err := h.contentAt(ctx, 0); err != nil {
			return err
		}
		out.Fh, out.OpenFlags = s.nextHandle(), fuse.FOPEN_KEEP_CACHE|fuse.FOPEN_NOFLUSH
		if in.Flags&request.OpenExec == 0 && s.fs.mapsDirect.Load() { // so that every read is checked, as for a live file
			out.OpenFlags |= fuse.FOPEN_DIRECT_IO
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.files[out.Fh] = h
		s.recordLocked(out.Fh, in.NodeId, n, h)
		return nil
	})
}

func (s *snapshotFS) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.files, in.Fh)
	s.fs.ownRecords().Remove(in.Fh)
}

// onHandle serves a request on an open file.
func (s *snapshotFS) onHandle(
	cancel <-chan struct{}, in *fuse.InHeader, fh uint64, do func(context.Context, *snapshotHandle) error,
) fuse.Status {
	s.mu.Lock()
	h := s.files[fh]
	s.mu.Unlock()
	if h == nil {
		return staleStatus
	}
	ctx, stop, err := s.fs.req.BeginOn(h.by, cancel, in)
	defer stop()
	ctx = file.WithSnapshot(ctx, h.snapshot)
	if err == nil && h.page.Load() == nil { // an earlier daemon has opened it
		_, err = h.contentAt(ctx, 0)
	}
	if err == nil {
		err = do(ctx, h)
	}
	return s.fs.req.Status(ctx, err)
}

func (s *snapshotFS) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	st := s.onHandle(cancel, &in.InHeader, in.Fh, func(ctx context.Context, h *snapshotHandle) error {
		off := int64(in.Offset)
		buf = buf[:max(0, min(int64(len(buf)), int64(in.Size), h.page.Load().Attr.Size-off))]
		return h.read(ctx, s.fs.blocks, off, buf)
	})
	if st != fuse.OK {
		return nil, st
	}
	return fuse.ReadResultData(buf), fuse.OK
}

func (s *snapshotFS) Lseek(cancel <-chan struct{}, in *fuse.LseekIn, out *fuse.LseekOut) fuse.Status {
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

// readOnlyFS refuses every change. It grants shared locks, which readers such as SQLite take, and no exclusive ones.
type readOnlyFS struct{ fuse.RawFileSystem }

func (readOnlyFS) GetLk(_ <-chan struct{}, _ *fuse.LkIn, out *fuse.LkOut) fuse.Status {
	out.Lk.Typ = unix.F_UNLCK
	return fuse.OK
}

func (readOnlyFS) SetLk(_ <-chan struct{}, in *fuse.LkIn) fuse.Status {
	if in.Lk.Typ == unix.F_WRLCK {
		return fuse.EROFS
	}
	return fuse.OK
}

func (r readOnlyFS) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return r.SetLk(cancel, in)
}

func (readOnlyFS) SetAttr(<-chan struct{}, *fuse.SetAttrIn, *fuse.AttrOut) fuse.Status {
	return fuse.EROFS
}

func (readOnlyFS) Mknod(<-chan struct{}, *fuse.MknodIn, string, *fuse.EntryOut) fuse.Status {
	return fuse.EROFS
}

func (readOnlyFS) Mkdir(<-chan struct{}, *fuse.MkdirIn, string, *fuse.EntryOut) fuse.Status {
	return fuse.EROFS
}

func (readOnlyFS) Unlink(<-chan struct{}, *fuse.InHeader, string) fuse.Status { return fuse.EROFS }

func (readOnlyFS) Rmdir(<-chan struct{}, *fuse.InHeader, string) fuse.Status { return fuse.EROFS }

func (readOnlyFS) Rename(<-chan struct{}, *fuse.RenameIn, string, string) fuse.Status {
	return fuse.EROFS
}

func (readOnlyFS) Link(<-chan struct{}, *fuse.LinkIn, string, *fuse.EntryOut) fuse.Status {
	return fuse.EROFS
}

func (readOnlyFS) Symlink(<-chan struct{}, *fuse.InHeader, string, string, *fuse.EntryOut) fuse.Status {
	return fuse.EROFS
}

func (readOnlyFS) SetXAttr(<-chan struct{}, *fuse.SetXAttrIn, string, []byte) fuse.Status {
	return fuse.EROFS
}

func (readOnlyFS) RemoveXAttr(<-chan struct{}, *fuse.InHeader, string) fuse.Status { return fuse.EROFS }

func (readOnlyFS) Create(<-chan struct{}, *fuse.CreateIn, string, *fuse.CreateOut) fuse.Status {
	return fuse.EROFS
}

func (readOnlyFS) Tmpfile(<-chan struct{}, *fuse.CreateIn, *fuse.CreateOut) fuse.Status {
	return fuse.EROFS
}
