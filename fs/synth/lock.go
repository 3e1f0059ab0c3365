package synth

import (
	"context"
	"math"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/locktable"
	"missingos/srv/dc"
)

// LockOf reads the lock that a GETLK or SETLK request speaks of; typ is F_RDLCK, F_WRLCK or F_UNLCK.
func LockOf(in *fuse.LkIn) (l locktable.Lock, typ uint32) {
	l = locktable.Lock{
		Start: in.Lk.Start, End: in.Lk.End, Owner: in.Owner, PID: in.Lk.Pid,
		Exclusive: in.Lk.Typ == unix.F_WRLCK, Flock: in.LkFlags&fuse.LK_FLOCK != 0,
	}
	if l.Flock {
		l.Start, l.End = 0, locktable.End
	}
	return l, in.Lk.Typ
}

// SetLock does what a SETLK (or, with wait, a SETLKW) request asks, in a lock table of one mount.
func SetLock[K comparable](ctx context.Context, t *locktable.Table[K], name K, in *fuse.LkIn, wait bool) error {
	l, typ := LockOf(in)
	if typ == unix.F_UNLCK {
		t.Unlock(name, l)
		return nil
	}
	return t.Lock(ctx, name, l, wait)
}

// GetLock answers a GETLK request from a lock table of one mount.
func GetLock[K comparable](t *locktable.Table[K], name K, in *fuse.LkIn, out *fuse.LkOut) {
	l, _ := LockOf(in)
	held, ok := t.Conflict(name, l)
	tellConflict(held, ok, out)
}

func tellConflict(held locktable.Lock, ok bool, out *fuse.LkOut) {
	if !ok {
		out.Lk = fuse.FileLock{Typ: unix.F_UNLCK}
		return
	}
	out.Lk = fuse.FileLock{Start: held.Start, End: held.End, Typ: unix.F_RDLCK, Pid: held.PID}
	if held.Exclusive {
		out.Lk.Typ = unix.F_WRLCK
	}
}

// Held is somebody's lock on a whole file.
type Held struct {
	Exclusive bool
	PID       uint32 // of a process of this machine; 0 otherwise
}

// GetLk implements fuse.RawFileSystem. A [Locker] that is no [Asker] cannot be asked: its files answer that the lock is free.
func (s *Server) GetLk(cancel <-chan struct{}, in *fuse.LkIn, out *fuse.LkOut) fuse.Status {
	o, st := s.openFile(cancel, &in.InHeader, in.Fh)
	if st != fuse.OK {
		return st
	}
	ctx, done, err := o.by.Context(cancel, &in.InHeader, dc.OpTimeout)
	defer done()
	if err != nil {
		return s.door.Status(ctx, err)
	}
	if err := o.beforeLock(ctx); err != nil {
		return s.door.Status(ctx, err)
	}
	l, _ := LockOf(in)
	if h, ok := o.h.(RangeLocker); ok {
		held, found, err := h.ConflictingLock(ctx, l)
		tellConflict(held, found, out)
		return s.door.Status(ctx, err)
	}
	h, ok := o.h.(Asker)
	if !ok {
		GetLock(&s.locks, o.key, in, out)
		return fuse.OK
	}
	if err := wholeFile(ctx, o, l); err != nil {
		return s.door.Status(ctx, err)
	}
	held, found, err := h.InTheWay(ctx, l.Owner, l.Exclusive)
	if err != nil {
		return s.door.Status(ctx, err)
	}
	out.Lk = fuse.FileLock{Typ: unix.F_UNLCK}
	if found {
		out.Lk = fuse.FileLock{End: locktable.End, Typ: unix.F_RDLCK, Pid: held.PID}
		if held.Exclusive {
			out.Lk.Typ = unix.F_WRLCK
		}
	}
	return fuse.OK
}

func wholeFile(ctx context.Context, o *open, l locktable.Lock) error {
	if l.Start != 0 || l.End < locktable.End {
		return dc.Errorf(dc.Unsupported, "lock", PathOf(ctx, o.key),
			"only whole files can be locked here, not bytes %d-%d", l.Start, l.End)
	}
	return nil
}

// SetLk implements fuse.RawFileSystem: take a lock or fail, or give it up.
func (s *Server) SetLk(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return s.setLock(cancel, in, dc.OpTimeout)
}

// SetLkw implements fuse.RawFileSystem: wait for a lock.
func (s *Server) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return s.setLock(cancel, in, 0)
}

// A rereader is a handle whose next read must see what the last holder of its new lock has written.
type rereader interface{ ForgetReads() }

// setLock waits for the lock if timeout is 0. An opener that is refused can still give its lock up.
func (s *Server) setLock(cancel <-chan struct{}, in *fuse.LkIn, timeout time.Duration) fuse.Status {
	o, st := s.openFile(cancel, &in.InHeader, in.Fh)
	if st != fuse.OK {
		return st
	}
	ctx, done, err := o.by.Context(cancel, &in.InHeader, timeout)
	defer done()
	if err != nil && in.Lk.Typ == unix.F_UNLCK {
		ctx, done := o.by.Cleanup(&in.InHeader)
		defer done()
		return s.lock(ctx, o, in, false)
	}
	if err != nil {
		return s.door.Status(ctx, err)
	}
	if timeout == 0 {
		unblock, err := s.door.block("lock")
		if err != nil {
			return s.door.Status(ctx, err)
		}
		defer unblock()
	}
	if err := o.beforeLock(ctx); err != nil {
		return s.door.Status(ctx, err)
	}
	st = s.lock(ctx, o, in, timeout == 0)
	if h, ok := o.h.(rereader); ok && st == fuse.OK && in.Lk.Typ != unix.F_UNLCK {
		h.ForgetReads()
	}
	return st
}

func (s *Server) lock(ctx context.Context, o *open, in *fuse.LkIn, wait bool) fuse.Status {
	l, typ := LockOf(in)
	if typ == unix.F_UNLCK {
		s.completeWrites(ctx, o)
	} else {
		s.noteLock(o)
		o.locker.Note(in)
		o.locked.Store(true)
		s.record(o)
	}
	if h, ok := o.h.(RangeLocker); ok && typ == unix.F_UNLCK {
		return s.door.Status(ctx, h.UnlockRange(ctx, l))
	} else if ok {
		return s.door.Status(ctx, h.LockRange(ctx, l, wait))
	}
	h, ok := o.h.(Locker)
	if !ok {
		return s.door.Status(ctx, SetLock(ctx, &s.locks, o.key, in, wait))
	}
	if err := wholeFile(ctx, o, l); err != nil {
		return s.door.Status(ctx, err)
	}
	if typ == unix.F_UNLCK {
		o.forgetOwner(l.Owner)
		return s.door.Status(ctx, h.Unlock(ctx, l.Owner))
	}
	if p, ok := dc.PrincipalOf(ctx); ok && l.PID != 0 {
		p.PID = l.PID // a request's header names the thread, its lock the process
		ctx = dc.WithPrincipal(ctx, p)
	}
	if err := h.Lock(ctx, l.Owner, l.Exclusive, wait); err != nil {
		return s.door.Status(ctx, err)
	}
	if !l.Flock {
		o.mu.Lock()
		if o.owners == nil {
			o.owners = make(map[uint64]struct{})
		}
		o.owners[l.Owner] = struct{}{}
		o.mu.Unlock()
	}
	return fuse.OK
}

func (o *open) beforeLock(ctx context.Context) error {
	o.user.endCopy()
	if h, ok := o.h.(LockObserver); ok {
		return h.BeforeLock(o.fenced(ctx))
	}
	return nil
}

// forgetOwner says whether owner had h's lock by fcntl.
func (o *open) forgetOwner(owner uint64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	_, had := o.owners[owner]
	delete(o.owners, owner)
	return had
}

// unlockOwner gives up the fcntl locks of a process that closes the file.
func (s *Server) unlockOwner(ctx context.Context, o *open, owner uint64) {
	s.locks.Release(o.key, owner, false)
	if h, ok := o.h.(RangeLocker); ok {
		Report(ctx, h.UnlockRange(ctx, locktable.Lock{End: math.MaxUint64, Owner: owner}))
	}
	if h, ok := o.h.(Locker); ok && o.forgetOwner(owner) {
		if err := h.Unlock(ctx, owner); err != nil {
			Report(ctx, err)
		}
	}
}

// unlockFile gives up the flock lock of an open file that is gone.
func (s *Server) unlockFile(ctx context.Context, o *open, owner uint64) error {
	if h, ok := o.h.(RangeLocker); ok {
		return h.UnlockRange(ctx, locktable.Lock{End: math.MaxUint64, Owner: owner, Flock: true})
	}
	if h, ok := o.h.(Locker); ok {
		return h.Unlock(ctx, owner)
	}
	s.locks.Release(o.key, owner, true)
	return nil
}
