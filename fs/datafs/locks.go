package datafs

import (
	"cmp"
	"context"
	"errors"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/losses"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/leaseclock"
)

// lockOf is the lock that a request is about. A flock is owned by its handle. The kernel's number for the open file would not do: it is made of an address,
// which another open file may have before this one's release has been heard of.
func (f *FS) lockOf(in *fuse.LkIn) file.Lock {
	l := file.Lock{Ino: file.Ino(in.NodeId), Owner: in.Owner, Start: in.Lk.Start, End: in.Lk.End, Exclusive: in.Lk.Typ == unix.F_WRLCK, PID: in.Lk.Pid}
	if in.LkFlags&fuse.LK_FLOCK != 0 {
		l.Flock, l.Owner = true, in.Fh
	} else if m := f.member(l.Ino); m != nil && l.Start == l.End {
		l.Start, l.End = m.tag.Byte(l.Start), m.tag.Byte(l.End)
	}
	return l
}

// GetLk implements fuse.RawFileSystem.
func (f *FS) GetLk(cancel <-chan struct{}, in *fuse.LkIn, out *fuse.LkOut) fuse.Status {
	f.req.Drop(in.Pid)
	ctx, stop := f.req.Context(cancel, &in.InHeader, lockTimeout)
	defer stop()
	if err := f.rights.Admit(ctx); err != nil {
		return f.req.Status(ctx, err)
	}
	if err := f.checkFormerHolders(ctx, file.Ino(in.NodeId)); err != nil {
		return f.req.Status(ctx, err)
	}
	l, found, err := f.testLock(ctx, in)
	out.Lk = fuse.FileLock{Typ: unix.F_UNLCK}
	if found {
		out.Lk = fuse.FileLock{Start: l.Start, End: l.End, Typ: unix.F_RDLCK, Pid: l.PID}
		if l.Exclusive {
			out.Lk.Typ = unix.F_WRLCK
		}
	}
	return f.req.Status(ctx, err)
}

// SetLk implements fuse.RawFileSystem.
func (f *FS) SetLk(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return f.setLock(cancel, in, false)
}

// SetLkw implements fuse.RawFileSystem. It blocks until the lock is free or the caller is interrupted.
func (f *FS) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return f.setLock(cancel, in, true)
}

func (f *FS) setLock(cancel <-chan struct{}, in *fuse.LkIn, wait bool) fuse.Status {
	h, st := f.opened(&in.InHeader, in.NodeId, in.Fh)
	if h == nil {
		return st
	}
	f.req.Drop(in.Pid)
	l, unlock := f.lockOf(in), in.Lk.Typ == unix.F_UNLCK
	ctx, stop := f.req.Finishing(h.by, &in.InHeader) // not interruptible: it may publish
	defer stop()
	var err error
	// All but an exclusive range may let others in where the owner has written: a flock is given up on the way to another.
	holds := f.cfg.Service.Holds(l)
	if holds && (l.Flock || !l.Exclusive) && !f.coveredByTurns(l) {
		if err := h.releaseStores(ctx, in.Pid, l); err != nil {
			return f.req.Status(ctx, err)
		}
		if err = h.inode.handOver(ctx); errors.Is(err, dc.NoSpace) && h.inode.dropRefused(ctx, err) {
			err = nil
		}
	}
	if err != nil {
		return f.req.Status(ctx, err)
	}
	switch _, err = h.guard(ctx); {
	case err == nil && !unlock:
		st = f.lock(cancel, in, h, wait)
		h.noteOutcome(l, wait, st)
		return st
	case unlock && holds: // also through a stale handle, or all nodes would wait for its close
		err = cmp.Or(err, h.unlock(ctx, l))
	}
	return f.req.Status(ctx, err)
}

// unlock gives up the bytes of l.
func (h *handle) unlock(ctx context.Context, l file.Lock) (err error) {
	n := h.inode
	if m := h.view.member(n.ino); m != nil && l.Start <= uint64(m.engine) && uint64(m.engine) <= l.End {
		_ = n.dropPages(ctx, h.pages) // as a close would; neither engine unlocks before it has unmapped
		n.locking <- struct{}{}
		defer func() { <-n.locking }()
		err = h.leaveDatabase(ctx, l)
	}
	return cmp.Or(err, h.view.cfg.Service.Unlock(ctx, l))
}

// lock takes a lock, and sees to it that its holder reads what the last one wrote.
func (f *FS) lock(cancel <-chan struct{}, in *fuse.LkIn, h *handle, wait bool) fuse.Status {
	timeout := lockTimeout
	if wait {
		timeout = 0
	}
	ctx, stop, err := f.req.Through(h.by, cancel, &in.InHeader, timeout)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	if err := h.tieForLock(in.Pid); err != nil {
		return f.req.Status(ctx, err)
	}
	l, n := f.lockOf(in), h.inode
	if err := cmp.Or(f.checkFormerHolders(ctx, n.ino), h.checkAfterFailedTry(l, wait)); err != nil {
		return f.req.Status(ctx, err)
	}
	h.locker.Note(in)
	n.locked.Store(true)
	n.stir()
	n.locking <- struct{}{}
	n.setOwner(n.allOf(l.Owner, l.Flock), h)
	<-n.locking
	had := f.cfg.Service.Holds(l)
	if err := h.beforePresence(ctx, l, had); err != nil {
		return f.req.Status(ctx, err)
	}
	if err := f.cfg.Service.Lock(ctx, l, wait); err != nil {
		return f.req.Status(ctx, err)
	}
	waiting := ctx
	ctx, stop = f.req.Finishing(h.by, &in.InHeader) // it is held now, whatever signal comes
	defer stop()
	err = n.refresh(ctx)
	if err == nil && !had { // this wait can outlast ctx, and a signal may end it
		err = n.awaitPostponed(waiting)
		ctx, stop = f.req.Finishing(h.by, &in.InHeader)
		defer stop()
	}
	if err == nil {
		err = h.admitLock(ctx, l)
	}
	if err == nil && !had && !l.Exclusive && mayBePresence(l) {
		err = h.join(ctx, l, false)
	}
	if err == nil {
		err = h.pagesAfterLock(ctx)
	}
	if err == nil {
		_, err = h.guard(ctx)
	}
	if err != nil && !had {
		_ = h.unlock(ctx, l) // failing that, it goes when the file is closed
	}
	return f.req.Status(ctx, err)
}

// allOf stands for all that an owner may hold of the file.
func (n *inode) allOf(owner uint64, flock bool) file.Lock {
	return file.Lock{Ino: n.ino, Owner: owner, Flock: flock, End: file.LockEnd}
}

// handOver publishes what the next holder of a lock is to read. What was refused for good is told to its writers, and keeps no lock.
func (n *inode) handOver(ctx context.Context) error {
	if !n.dirtySince(0) {
		return nil
	}
	if err := n.flush(ctx); err != nil && dc.KindOf(err) != dc.Stale {
		return err
	}
	return nil
}

// unlockProcess gives up the ranges of a process that closes a descriptor of the file.
func (h *handle) unlockProcess(ctx context.Context, owner uint64) error {
	n := h.inode
	if !n.locked.Load() {
		return nil
	}
	defer func() { h.closed.Store(int64(leaseclock.Now())) }()
	n.locking <- struct{}{}
	defer func() { <-n.locking }()
	return n.unlockOwner(ctx, n.allOf(owner, false))
}

// unlockHandle gives up what belongs to an open file description: its flock, and ranges taken by F_OFD_SETLK. The kernel neither marks those nor
// unlocks them: they are of the owners that locked through h and have not closed it, as every process has by now.
func (n *inode) unlockHandle(ctx context.Context, h *handle) (err error) {
	if !n.locked.Load() {
		return nil
	}
	n.locking <- struct{}{}
	defer func() { <-n.locking }()
	for all, through := range n.owners {
		if through == h {
			err = cmp.Or(err, n.unlockOwner(ctx, all))
		}
	}
	return err
}

// unlockOwner gives up locks that cannot be kept for another try. What cannot be published now must never be: it would overwrite the next holder's
// work. The caller has n.locking.
func (n *inode) unlockOwner(ctx context.Context, all file.Lock) error {
	defer n.setOwner(all, nil)
	var unpublished error
	if h := n.owners[all]; h != nil {
		unpublished = h.leaveDatabase(ctx, all)
	}
	if !n.fs.cfg.Service.Holds(all) {
		return unpublished
	}
	err := n.handOver(ctx)
	if err != nil {
		n.mu.Lock()
		n.writes.Forfeit()
		n.mu.Unlock()
		n.turn <- struct{}{} // nor by somebody who is at it, and done within dc.OpTimeout
		n.end()
	}
	return cmp.Or(err, n.fs.cfg.Service.Unlock(ctx, all), unpublished)
}

// guard says dc.Stale if locks of the file were lost while h was open. Otherwise it gives the ctx for changes through h.
// A task is ended for that, because programs do not open their files again.
func (h *handle) guard(ctx context.Context) (context.Context, error) {
	ctx, err := h.checkLocks(ctx)
	if err != nil {
		h.task.End(losses.LostLocks)
		h.holder.Load().End(losses.LostLocks)
	}
	return ctx, err
}

func (h *handle) checkLocks(ctx context.Context) (context.Context, error) {
	n := h.inode
	if !n.locked.Load() {
		return ctx, nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if ctx = n.guardLocked(ctx); h.losses != n.writes.Epoch() {
		return ctx, dc.Errorf(dc.Stale, "lock", n.ino.String(),
			"this node lost its locks on the file or its delegation, and its unpublished writes too; open it again")
	}
	return ctx, nil
}

// guardLocked takes in a loss of the file's locks, and gives a ctx whose changes end with the next.
func (n *inode) guardLocked(ctx context.Context) context.Context {
	if !n.locked.Load() {
		return ctx
	}
	ctx, lost := n.fs.cfg.Service.UnderLocks(ctx, n.ino)
	if lost {
		n.writes.Forfeit()
	}
	return ctx
}

// lossesSoFar is what a new handle begins with. It is not to read what stale ones wrote, so that is dropped first.
func (n *inode) lossesSoFar() int {
	n.mu.Lock()
	n.guardLocked(context.Background())
	epoch, forfeit := n.writes.Epoch(), n.writes.Forfeited()
	n.mu.Unlock()
	if forfeit {
		n.turn <- struct{}{} // whoever has it is done within dc.OpTimeout
		defer n.end()
		n.mu.Lock()
		defer n.mu.Unlock()
		if n.writes.Forfeited() {
			n.dropLocked(errForfeit)
		}
	}
	return epoch
}
