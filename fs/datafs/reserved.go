package datafs

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/dbindex"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// Some files hold mutexes at places that the mount does not know, so that only one connection of the cluster can map
// them for writing. The first that uses such a file reserves it, until it has closed it
// (docs/design/mount.md#reserved-files).

// reservedByte is locked by the node that has the reservation.
const reservedByte = file.LockNotes

// inodeReservation is an inode's part in that.
type inodeReservation struct {
	keeper     atomic.Pointer[dbindex.Keeper] // nil for an ordinary file
	reservedBy atomic.Pointer[FS]
	reserving  chan struct{} // holds a token while that or the lock changes
	rereserved atomic.Bool   // see tendReservation
}

func (n *inode) reservation() file.Lock {
	return file.Lock{Ino: n.ino, Owner: reservedByte, Start: reservedByte, End: reservedByte, Exclusive: true}
}

// recognize looks at bytes that h reads or writes at off. It tells whether h needs a reservation to map the file.
func (h *handle) recognize(off int64, data []byte) bool {
	if !h.pageUse().Maps {
		return false
	}
	if off == 0 {
		h.inode.setKeeper(dbindex.KeeperOf(data))
	}
	return h.needsReservation()
}

func (n *inode) setKeeper(k dbindex.Keeper) {
	if k != "" {
		n.keeper.Store(new(k))
	}
}

func (h *handle) needsReservation() bool {
	return h.inode.keeper.Load() != nil && h.pageUse().Maps && h.inode.reservedBy.Load() != h.view
}

// reserve tries once. It returns dc.Again if another connection has the reservation, on any node.
func (h *handle) reserve(ctx context.Context) error {
	n := h.inode
	select {
	case n.reserving <- struct{}{}:
		defer func() { <-n.reserving }()
	case <-ctx.Done():
		return dc.Errorf(dc.KindOf(ctx.Err()), "mmap", n.ino.String(), "waiting to reserve the file: %w", ctx.Err())
	}
	switch n.reservedBy.Load() {
	case h.view:
		return nil
	case nil:
	default:
		return dc.Again
	}
	if err := n.fs.cfg.Service.Lock(ctx, n.reservation(), false); err != nil {
		return err
	}
	n.reservedBy.Store(h.view)
	return nil
}

// reserveSoon is reserve for a caller that may hold a page. Only dc.Again matters to it, since the next fault tries
// too.
func (h *handle) reserveSoon(ctx context.Context) (taken bool) {
	ctx, cancel := context.WithTimeout(ctx, dropWithin)
	defer cancel()
	return errors.Is(h.reserve(ctx), dc.Again)
}

// awaitReservation waits briefly, because the kernel reports the end of the last user only after the fact. The kernel
// repeats a fault that has failed, so the time counts from the handle's first try.
func (h *handle) awaitReservation(ctx context.Context, op string) error {
	h.waitingSince.CompareAndSwap(nil, new(time.Now()))
	for pause := (retry.Backoff{First: 5 * time.Millisecond, Max: 100 * time.Millisecond}); ; {
		err := h.reserve(ctx)
		if err == nil {
			return h.inode.refresh(ctx)
		}
		if !errors.Is(err, dc.Again) {
			return err
		}
		if time.Since(*h.waitingSince.Load()) > databaseWait || !pause.Wait(ctx) {
			return h.refuseReserved(op)
		}
	}
}

// admitMapping comes before a read into the kernel's pages. A read(2) is served whoever has the reservation, since tdb
// overwrites a database whose header it cannot read.
func (h *handle) admitMapping(cancel <-chan struct{}, in *fuse.ReadIn) fuse.Status {
	f := h.view
	ctx, stop, err := f.req.Through(h.by, cancel, &in.InHeader, lockTimeout)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	maps, known := mapsShared(ctx, in.Pid, h.inode.ino, true)
	if !maps && (known || *h.inode.keeper.Load() == dbindex.MutexTDB) { // a later store is refused at its write-back
		h.reserveSoon(ctx)
		return fuse.OK
	}
	return f.req.Status(ctx, h.awaitReservation(ctx, "mmap"))
}

// admitLock follows the grant of l. tdb locks its first byte before it reads the file, and reports a failure of that.
func (h *handle) admitLock(ctx context.Context, l file.Lock) error {
	if !l.Flock && l.End == 0 {
		h.peek(ctx)
	}
	if !h.needsReservation() {
		return nil
	}
	return h.awaitReservation(ctx, "lock")
}

// peek is recognize for bytes that the program has not asked for. It reads them once for each handle.
func (h *handle) peek(ctx context.Context) {
	if !h.pageUse().Maps || h.inode.keeper.Load() != nil || h.peeked.Swap(true) {
		return
	}
	var start [dbindex.KeeperBytes]byte
	got, _ := h.inode.read(ctx, 0, start[:]) // the program's own read reports what is wrong
	h.recognize(0, start[:got])
}

// reserveInherited is for a handle of a daemon that has crashed, or that made no reservations. Its program may be idle,
// and would be taken for the newcomer at its next fault. The lock of a crashed daemon has to expire first.
func (h *handle) reserveInherited() {
	f := h.view
	try := func(ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(f.life, cancel)()
		h.peek(ctx)
		if !h.needsReservation() {
			return nil
		}
		defer h.leaveReservation(ctx) // the handle may have been released meanwhile
		return h.reserve(ctx)
	}
	for h.pageUse().Maps && f.handle(h.number) == h && !f.restarting.Load() {
		if dc.KindOf(h.asOpener(try)) != dc.Unavailable || !retry.Sleep(f.life, reclaimLook) {
			return
		}
	}
}

func (h *handle) refuseReserved(op string) error {
	return h.refuseSharing(dc.Errorf(dc.Busy, op, h.inode.ino.String(),
		"the file is %s, which holds the locks of its users in shared memory, and it is in use in another task, on "+
			"the host or on another node; run all its users in one task", *h.inode.keeper.Load()))
}

// leaveReservation follows the end of a handle, whose writes are published.
func (h *handle) leaveReservation(ctx context.Context) {
	n := h.inode
	if n.reservedBy.Load() != h.view {
		return
	}
	n.reserving <- struct{}{}
	defer func() { <-n.reserving }()
	p := n.pages.Conn(h.view)
	if p != nil && p.Mappable() || !n.reservedBy.CompareAndSwap(h.view, nil) {
		return
	}
	_ = n.fs.cfg.Service.Unlock(ctx, n.reservation()) // it fails only for a part of a range
}

// tendReservation runs every reclaimLook, and gets the lock back after an outage. If another node has taken it
// meanwhile, this one is the newcomer.
func (n *inode) tendReservation() {
	locks := n.fs.cfg.Service
	if n.reservedBy.Load() == nil || locks.Holds(n.reservation()) || n.fs.restarting.Load() || n.rereserved.Swap(true) {
		return
	}
	n.fs.async.Go(func(ctx context.Context) {
		defer n.rereserved.Store(false)
		n.reserving <- struct{}{}
		defer func() { <-n.reserving }()
		by := n.reservedBy.Load()
		if by == nil {
			return
		}
		ctx, _ = n.asUser(n.fs.node.AsDaemon(ctx))
		if errors.Is(locks.Lock(ctx, n.reservation(), false), dc.Again) {
			n.reservedBy.Store(nil)
			by.failMappers(n)
		}
	})
}

// resumeReservation continues the one that an earlier daemon has saved.
func (h *handle) resumeReservation(service Resumer, k dbindex.Keeper) {
	if k == "" {
		return
	}
	n := h.inode
	n.setKeeper(k)
	n.reservedBy.Store(h.view)
	service.ResumeLocks(n.reservation()) // or tendReservation gets it back
}

// savedReservation gives the kind of the file if the connection has reserved it.
func (n *inode) savedReservation(f *FS) dbindex.Keeper {
	if n.reservedBy.Load() != f {
		return ""
	}
	return *n.keeper.Load()
}
