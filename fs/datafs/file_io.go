package datafs

import (
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Read implements fuse.RawFileSystem.
func (f *FS) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	h, st := f.opened(&in.InHeader, in.NodeId, in.Fh)
	if h == nil {
		return nil, st
	}
	ctx, stop, err := f.beginOn(h.by, cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return nil, f.status(ctx, err)
	}
	if _, err := h.guard(ctx); err != nil {
		return nil, f.status(ctx, err)
	}
	if err := h.checkRead(); err != nil {
		return nil, f.status(ctx, err)
	}
	// Only reads that bypass the kernel's cache name their lock owner. Nobody can change a program that is running.
	paging := in.ReadFlags&fuse.READ_LOCKOWNER == 0 && h.claims != file.ClaimExec
	races, pages := false, (*connectionPages)(nil)
	if in.ReadFlags&fuse.READ_LOCKOWNER == 0 {
		pages = h.inode.pagesIn(f)
		pages.filling()
	}
	if paging {
		h.usesPages(ctx)
		use := pageUse{in.Pid, int64(in.Offset), int64(in.Offset) + int64(in.Size)}
		races = pages != nil && pages.missed.readingPages(use)
	}
	if h.direct || in.Flags&unix.O_DIRECT != 0 {
		if err := h.inode.refresh(ctx); err != nil {
			return nil, f.status(ctx, err)
		}
	}
	n, err := h.inode.read(ctx, int64(in.Offset), buf[:min(len(buf), int(in.Size))])
	if err != nil {
		return nil, f.status(ctx, err)
	}
	if pages.notePageEnd(int64(in.Offset) + int64(n)); paging {
		h.inode.gavePages(f, int64(in.Offset), buf[:n], races)
	}
	return fuse.ReadResultData(buf[:n]), fuse.OK
}

// Write implements fuse.RawFileSystem.
func (f *FS) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	if in.WriteFlags&fuse.WRITE_CACHE == 0 {
		written, st := f.write(cancel, in, data)
		if int(written) < len(data) && in.WriteFlags&fuse.WRITE_LOCKOWNER == 0 {
			if n := f.open(file.Ino(in.NodeId)); n != nil {
				n.wroteAroundPages(nil) // the kernel may keep the refused bytes in its pages, for other handles to read
			}
		}
		return written, st
	}
	// These stores were acknowledged long ago, and the kernel sends them only once.
	ino, by := file.Ino(in.NodeId), f.task.Load().id()
	slot, _ := f.losses.table.Load().Put(0, by.mark(markDirty, uint64(ino)))
	defer f.losses.table.Load().Remove(slot)
	n, st := f.write(cancel, in, data)
	if int(n) < len(data) {
		f.losePages(ino, by)
	}
	return n, st
}

func (f *FS) write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	h, st := f.opened(&in.InHeader, in.NodeId, in.Fh)
	if h == nil {
		return 0, st
	}
	ctx, stop, err := f.beginOn(h.by, cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return 0, f.status(ctx, err)
	}
	if in.Offset > file.MaxFileBytes || in.Offset+uint64(len(data)) > file.MaxFileBytes {
		return 0, f.status(ctx, dc.Errorf(dc.TooLarge, "write", h.inode.ino.String(),
			"offset %d is beyond the limit of %d for a file", in.Offset, int64(file.MaxFileBytes)))
	}
	room, length, err := h.inode.reserveWrite(ctx, in, int64(len(data)))
	if err != nil {
		return 0, f.status(ctx, err)
	}
	defer room.release()
	data = data[:length]
	defer h.inode.beginWrite()()
	if err := h.write(ctx, in, data); err != nil {
		return 0, f.status(ctx, err)
	}
	if h.sync || in.Flags&unix.O_DSYNC != 0 {
		if err := h.fsync(ctx, cancel, &in.InHeader); err != nil {
			return 0, f.status(ctx, err)
		}
	}
	return uint32(len(data)), fuse.OK
}

// write takes the data of a request, and notes what it means for the kernel's pages.
func (h *handle) write(ctx context.Context, in *fuse.WriteIn, data []byte) error {
	who, _ := dc.PrincipalOf(ctx)
	n, off, mapped := h.inode, int64(in.Offset), in.WriteFlags&fuse.WRITE_CACHE != 0
	cached := in.WriteFlags&fuse.WRITE_LOCKOWNER == 0 // only writes that bypass the cache name their lock owner
	var conflict error                                // of some mapped page; the others are written
	take := func() error {
		var sums []sumChange
		// Each request carries the descriptor's flags as they are now, after fcntl(2) and with RWF_DSYNC and RWF_SYNC.
		err := n.writeFrom(ctx, who, h, !mapped && in.Flags&unix.O_APPEND != 0, off, func() (p []byte, err error) {
			if mapped {
				p, conflict, err = n.mergePages(ctx, h.view, off, data)
				return p, err
			}
			if cached {
				sums = n.sumsAfter(ctx, h.view, off, data)
			}
			return data, n.dropPrivileges(ctx, in.WriteFlags&fuse.WRITE_KILL_SUIDGID == 0)
		})
		if err == nil {
			n.twins.changeSums(sums)
		}
		return err
	}
	if p := n.pagesIn(h.view); cached && !mapped && p != nil {
		if h.view.guest {
			h.usesPages(ctx)
		}
		err := p.writeThrough(ctx, in.Pid, off, data, take)
		n.wroteAroundPages(h.view)
		if len(n.allPages()) > 1 {
			ctx, cancel := context.WithTimeout(ctx, pageUse{in.Pid, off, off + int64(len(data))}.waitsForDrop())
			defer cancel()
			n.updateOthers(ctx, h.view) // whose writers may be waiting for this connection's pages
		}
		return err
	}
	if err := take(); err != nil {
		return err
	}
	if cached {
		n.wrotePages(h.view, off, data, mapped)
	}
	if mapped { // a drop of pages may be waiting for this request
		n.wroteAroundPages(h.view)
	} else {
		n.wroteAroundPages(nil)
		n.afterChange(ctx, h.view)
	}
	return conflict
}
