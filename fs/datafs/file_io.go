package datafs

import (
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/pagecache"
	"missingos/fs/datafs/internal/twins"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Read implements fuse.RawFileSystem.
func (f *FS) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	if f.pages.is(in.Pid) { // for wakeWaiters; it has no handle of its own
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
	read := h.fillPages
	if !fills {
		read = h.read
	}
	n, err := read(ctx, in, buf[:min(len(buf), int(in.Size))])
	if err != nil {
		return nil, f.req.Status(ctx, err)
	}
	if h.recognize(int64(in.Offset), buf[:n]) && fills && !checked {
		return f.Read(cancel, in, buf)
	}
	return fuse.ReadResultData(buf[:n]), fuse.OK
}

func (h *handle) read(ctx context.Context, in *fuse.ReadIn, dst []byte) (int, error) {
	if h.direct || in.Flags&unix.O_DIRECT != 0 || h.inode.cutOff.Load() {
		if err := h.inode.refresh(ctx); err != nil {
			return 0, err
		}
	}
	return h.inode.read(ctx, int64(in.Offset), dst)
}

// Write implements fuse.RawFileSystem.
func (f *FS) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	if in.WriteFlags&fuse.WRITE_CACHE == 0 {
		written, st := f.write(cancel, in, data)
		if int(written) < len(data) && in.WriteFlags&fuse.WRITE_LOCKOWNER == 0 {
			f.refusedPages(file.Ino(in.NodeId))
		}
		return written, st
	}
	// These stores were acknowledged long ago, and the kernel sends them only once.
	ino, by := file.Ino(in.NodeId), f.task.Load()
	slot, _ := f.losses.MarkDirty(by, ino)
	defer f.losses.Unmark(slot)
	n, st := f.write(cancel, in, data)
	if int(n) < len(data) {
		if h := f.handle(in.Fh); h == nil || !h.clashed.Load() { // or the fsync of the file's first user would fail too
			f.losePages(ino, by.ID())
		}
		f.refusedPages(ino)
	}
	return n, st
}

// refusedPages follows a write that has failed. The kernel may keep its bytes in the pages, for others to read.
func (f *FS) refusedPages(ino file.Ino) {
	if n := f.open(ino); n != nil {
		if p := n.pages.Conn(f); p != nil {
			p.Refused()
			n.recordPages()
		}
	}
}

func (f *FS) write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	h, st := f.opened(&in.InHeader, in.NodeId, in.Fh)
	if h == nil {
		return 0, st
	}
	ctx, stop, err := f.req.BeginOn(h.by, cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return 0, f.req.Status(ctx, err)
	}
	if in.Offset > file.MaxFileBytes || in.Offset+uint64(len(data)) > file.MaxFileBytes {
		return 0, f.req.Status(ctx, dc.Errorf(dc.TooLarge, "write", h.inode.ino.String(),
			"offset %d is beyond the limit of %d for a file", in.Offset, int64(file.MaxFileBytes)))
	}
	room, length, err := h.inode.quota.ReserveWrite(ctx, in, int64(len(data)))
	if err != nil {
		return 0, f.req.Status(ctx, err)
	}
	defer room.Release()
	data = data[:length]
	defer h.inode.beginWrite()()
	if in.WriteFlags&fuse.WRITE_CACHE != 0 {
		err = h.writeBack(ctx, int64(in.Offset), data)
	} else {
		err = h.write(ctx, in, data)
	}
	if err != nil {
		return 0, f.req.Status(ctx, err)
	}
	if h.sync || in.Flags&unix.O_DSYNC != 0 {
		if err := h.fsync(ctx, cancel, &in.InHeader); err != nil {
			return 0, f.req.Status(ctx, err)
		}
	}
	return uint32(len(data)), fuse.OK
}

// buffer takes the data of a write(2). applied is as for a placement.
func (h *handle) buffer(ctx context.Context, in *fuse.WriteIn, data []byte, route pagecache.Route, applied bool) error {
	who, _ := dc.PrincipalOf(ctx)
	// Each request carries the descriptor's flags as they are now, after fcntl(2) and with RWF_DSYNC and RWF_SYNC.
	n, at := h.inode, placement{off: int64(in.Offset), appending: in.Flags&unix.O_APPEND != 0, applied: applied}
	if route == pagecache.Through {
		at.attempt.Reads = pagesAround(at.off, data)
	}
	var sums []twins.SumChange
	err := n.writeFrom(ctx, who, h, at, func() ([]byte, error) {
		if route == pagecache.Through {
			read := func(off int64, dst []byte) error { return n.readSoon(ctx, off, dst) }
			sums = h.pages.Twins.SumsAfter(at.off, data, read)
		}
		return data, n.dropPrivileges(ctx, in.WriteFlags&fuse.WRITE_KILL_SUIDGID == 0)
	})
	if err == nil {
		h.pages.Twins.ChangeSums(sums)
	}
	return err
}
