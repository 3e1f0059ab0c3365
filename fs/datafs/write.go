package datafs

import (
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/losses"
	"missingos/fs/datafs/internal/pagecache"
	"missingos/fs/datafs/internal/twins"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A write passes three functions, and each adds one thing:
//
//	FS.Write               the request: its handle, its bounds, room in the quotas, and O_SYNC
//	handle.writeWithPages  the pages that the kernels of this node have cached; or handle.writeBack, for a mapping
//	handle.buffer          the order among nodes: the task's lease, the locks and the claim (write_buffer.go)
//
// The bytes are then in the file's writes.File, and this node reads them from there. publish.go sends them on.

// Write implements fuse.RawFileSystem. It takes the bytes of a write(2), or pages that a mapping has stored to.
func (f *FS) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (written uint32, st fuse.Status) {
	// Stores were acknowledged long ago, and the kernel sends them only once. The mark tells the next daemon if a
	// crash loses them.
	stores, asked, task := in.WriteFlags&fuse.WRITE_CACHE != 0, len(data), f.task.Load()
	if stores {
		slot, _ := f.losses.MarkDirty(task, file.Ino(in.NodeId))
		defer f.losses.Unmark(slot)
	}
	defer func() {
		if int(written) < asked && (written > 0 || !st.Ok()) { // not after a panic, which may have left a lock held
			f.afterShortWrite(in, task)
		}
	}()

	// The request acts as the opener of its handle.
	h, st := f.opened(&in.InHeader, in.NodeId, in.Fh)
	if h == nil {
		return 0, st
	}
	ctx, stop, err := f.req.BeginOn(h.by, cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return 0, f.req.Status(ctx, err)
	}

	// Find room. A quota that has only a part of it shortens the write.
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

	// Take the bytes.
	endWrite := h.inode.beginWrite()
	defer endWrite()
	if stores {
		err = h.writeBack(ctx, int64(in.Offset), data)
	} else {
		err = h.writeWithPages(ctx, in, data)
	}
	if err != nil {
		return 0, f.req.Status(ctx, err)
	}

	// Each request carries the descriptor's flags as they are now, after fcntl(2) and with RWF_DSYNC and RWF_SYNC.
	if h.sync || in.Flags&unix.O_DSYNC != 0 {
		if err := h.fsync(ctx, cancel, &in.InHeader); err != nil {
			return 0, f.req.Status(ctx, err)
		}
	}
	return uint32(len(data)), fuse.OK
}

// afterShortWrite follows a request of a task, or of none, whose bytes were not all taken.
func (f *FS) afterShortWrite(in *fuse.WriteIn, task *losses.Task) {
	ino := file.Ino(in.NodeId)
	switch {
	case in.WriteFlags&fuse.WRITE_CACHE != 0:
		if h := f.handle(in.Fh); h == nil || !h.clashed.Load() { // or the fsync of the file's first user would fail too
			f.losePages(ino, task.ID())
		}
		f.refusedPages(ino)
	case in.WriteFlags&fuse.WRITE_LOCKOWNER == 0: // it went through the pages
		f.refusedPages(ino)
	}
}

// refusedPages follows a write that has failed. The kernel may keep its bytes in the pages, for others to read.
func (f *FS) refusedPages(ino file.Ino) {
	f.kernel.ForgetPages(ino)
	if n := f.open(ino); n != nil {
		if p := n.pages.Conn(f); p != nil {
			p.Refused()
			n.recordPages()
		}
	}
}

// writeWithPages takes the data of a write(2), and keeps the pages of all connections in step with it:
//
//  1. Note what the writer's kernel does to its own pages.
//  2. Have other connections write back what they have stored, since that came first.
//  3. Buffer the write. It counts against all pages that the kernel does not apply it to.
//  4. Drop those pages before the write returns.
func (h *handle) writeWithPages(ctx context.Context, in *fuse.WriteIn, data []byte) error {
	n, p, off, route := h.inode, h.pages, int64(in.Offset), h.routeOf(in)
	use := pagecache.Use{Thread: in.Pid, From: off, To: off + int64(len(data))}
	through := route == pagecache.Through

	// 1. The writer's own pages.
	h.wrote.Store(true)
	if through && h.view.guest {
		h.usesPages(ctx)
	} else if through { // a record would slow down each new file
		n.claimPages(ctx, h.by)
	}
	applied, raced := p.BeginWrite(use, route)
	if raced && through { // without twins, a store to a page that lacks the write would undo it
		n.makeTwins(ctx, p, use.From, use.To)
	}
	if through {
		p.Twins.Writing(off, data)
	}

	// 2. The stores of the others.
	n.collectStores(ctx, p)

	// 3. The buffer. The checksums of the pages depend on the old bytes, so they are worked out under the claim.
	at := placement{off: off, appending: in.Flags&unix.O_APPEND != 0, applied: applied}
	if through {
		at.attempt.Reads = pagesAround(off, data)
	}
	var sums []twins.SumChange
	err := h.buffer(ctx, at, func() ([]byte, error) {
		if through {
			sums = p.Twins.SumsAfter(off, data, func(off int64, dst []byte) error { return n.readSoon(ctx, off, dst) })
		}
		return data, n.dropPrivileges(ctx, in.WriteFlags&fuse.WRITE_KILL_SUIDGID == 0)
	})
	if err == nil {
		p.Twins.ChangeSums(sums)
	}

	// 4. The pages that lack the write: first those of the others, then the writer's own.
	n.updateOthers(ctx, p)
	if err == nil && h.recognize(off, data) {
		h.reserveSoon(ctx)
	}
	h.updateOwnPages(ctx, use, route, applied, data, err == nil)
	return err
}

// updateOwnPages ends a write(2) for the pages of the writer's connection. applied is as for its placement, and taken
// says that the buffer has it.
func (h *handle) updateOwnPages(
	ctx context.Context, use pagecache.Use, route pagecache.Route, applied bool, data []byte, taken bool,
) {
	n, p, through := h.inode, h.pages, route == pagecache.Through
	raced := false // a page may have been read without the write, and not got it from the kernel either
	if applied {
		raced = p.EndWrite()
	}
	if raced && !through && taken {
		p.Twins.Writing(use.From, data)
		p.Refused() // a drop that has begun already would leave that note
	}
	if raced {
		n.recordPages()
	}
	switch {
	case raced && through && use.MayHoldPage():
		// Until the drop, a store of the bytes that the write has replaced looks like a page that lacks the write.
		ctx, cancel := context.WithTimeout(ctx, heldPageWait)
		defer cancel()
		n.updateOwn(ctx, p)
	case raced || !through:
		n.updateOwn(ctx, p)
	case taken:
		p.Twins.Wrote(use.From, data, false, p.NeedsTwins())
	}
}

// routeOf tells what the kernel has done to its pages for a write(2).
func (h *handle) routeOf(in *fuse.WriteIn) pagecache.Route {
	switch {
	case in.WriteFlags&fuse.WRITE_LOCKOWNER == 0: // only writes that bypass the cache name their lock owner
		return pagecache.Through
	case h.bypasses() && h.view.mapsDirect.Load() && in.Flags&(unix.O_APPEND|unix.O_DIRECT) == 0:
		return pagecache.Removed
	}
	return pagecache.Around
}
