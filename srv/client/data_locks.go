package client

import (
	"context"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// lockFarewell bounds what is said on the way out, of a queue or of a session. The leader finds out without it, only later.
const lockFarewell = time.Second

// fileLocks is a mount's half of flock and fcntl locks (docs/design/locks.md#file-locks). They are all with data/0, whichever group has the file.
// All of it serves one rule: the leader holds for this mount at least what
// the mount believes it holds. So a lock is believed only after the leader granted it, and no longer believed before the leader is told. Where
// an answer stays out the file is in doubt, until the leader has been told what is believed. A delegation stands for all locks of its file.
type fileLocks struct {
	d       *Data
	running sync.WaitGroup // goroutines of sessions

	mu      sync.Mutex        // also of the sessions and their files
	session *fileSession      // the latest; nil before the first lock
	lost    map[file.Ino]bool // files whose locks went with a session, until UnderLocks has told
	closed  bool

	restarting bool // sessions are to last for dc.RestartHold

	ending func(held file.Lock, waited time.Duration) bool // see SetLockHolders; may be nil
}

// Lock takes l in place of what its owner held of those bytes. If another holder is in the way it says dc.Again, or with wait blocks as long as ctx lasts, unless
// that would never end: dc.Deadlock. dc.NoSpace is file.MaxLocks or file.MaxLockWaits. ctx needs no deadline: without a leader the call ends by itself, dc.Unavailable.
// Even without wait it blocks while the holder may be dead, until that is disproved or its locks have ended.
func (d *Data) Lock(ctx context.Context, l file.Lock, wait bool) error {
	return untilConfirmed(ctx, l.Ino, func(ctx context.Context) error { return d.lock(ctx, l, wait) })
}

func (d *Data) lock(ctx context.Context, l file.Lock, wait bool) error {
	for {
		f, err := d.locks.enter(l.Ino)
		if err != nil {
			return err
		}
		if err = f.lock(ctx, l, wait); err != nil && f.believes(l) {
			err = nil // a downgrade, of which the leader hears later; after an error its caller would go on as the only holder
		}
		if held := f.leave(); held || dc.KindOf(err) != dc.Stale {
			return err
		}
		// The session ended, and nothing of this file with it: the next one will do.
	}
}

// Unlock gives up what l's owner holds of the bytes of l. A leader that does not answer while ctx lasts is told later. The only error is dc.NoSpace, for
// a hole in a range of a mount that is at file.MaxLocks.
func (d *Data) Unlock(ctx context.Context, l file.Lock) error {
	k := &d.locks
	k.mu.Lock()
	f := k.fileLocked(l.Ino)
	if f == nil {
		k.mu.Unlock()
		return nil
	}
	f.users++
	var err error
	if slices.ContainsFunc(f.held, func(h file.Lock) bool { return h.SameHolder(l) && h.Start < l.Start && l.End < h.End }) {
		err = f.roomLocked()
	}
	k.mu.Unlock()
	defer f.leave()
	if err == nil {
		f.yield(ctx, l)
	}
	return err
}

// Holds tells whether l's owner holds any of the bytes of l. It does not block.
func (d *Data) Holds(l file.Lock) bool {
	d.locks.mu.Lock()
	defer d.locks.mu.Unlock()
	f := d.locks.fileLocked(l.Ino)
	return f != nil && slices.ContainsFunc(f.held, func(h file.Lock) bool { return h.SameHolder(l) && h.Overlaps(l) })
}

// HeldLocks lists what the processes of this node hold of a file. It does not block.
func (d *Data) HeldLocks(ino file.Ino) []file.Lock {
	d.locks.mu.Lock()
	defer d.locks.mu.Unlock()
	if f := d.locks.fileLocked(ino); f != nil {
		return slices.Clone(f.held)
	}
	return nil
}

// Conflict finds a lock that is in the way of l. The PID of one on another node is 0: here its number would be some other process's.
// Like Lock, it blocks while the holder may be dead.
func (d *Data) Conflict(ctx context.Context, l file.Lock) (in file.Lock, found bool, err error) {
	err = untilConfirmed(ctx, l.Ino, func(ctx context.Context) (err error) {
		var local bool
		in, found, local, err = d.conflict(ctx, l)
		if found && local && !d.locks.confirms(l, lockWaited(ctx)) {
			return errUnconfirmed
		}
		return err
	})
	return in, found && err == nil, err
}

// conflict asks once. local says that the holder is of this node's session, and so has not been checked.
func (d *Data) conflict(ctx context.Context, l file.Lock) (_ file.Lock, found, local bool, err error) {
	var session uint64
	d.locks.mu.Lock()
	if s := d.locks.session; s != nil && s.checkLocked() == nil {
		session = s.id
	}
	if f := d.locks.fileLocked(l.Ino); f != nil && f.delegatedLocked() {
		defer d.locks.mu.Unlock()
		in, found := f.held.Conflict(l)
		return in, found, true, nil
	}
	d.locks.mu.Unlock()
	var out *dcpb.DataLockReply
	err = d.first().query(ctx, func(ctx context.Context, c dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = c.Lock(ctx, &dcpb.DataLockRequest{
			Header: h, Session: session, Op: dcpb.DataLockOp_DATA_LOCK_OP_ASK, Lock: lockMessage(l),
			Repeats: true, Waited: int64(lockWaited(ctx)),
		})
		return err
	})
	if err == nil && out.Unconfirmed {
		err = errUnconfirmed
	}
	if err != nil || out.Conflict == nil {
		return file.Lock{}, false, false, err
	}
	in := lockOf(out.Conflict)
	if out.Conflict.Session != session {
		in.PID = 0
	}
	return in, true, out.Conflict.Session == session, nil
}

// Locks lists who holds and then who waits for locks on any node, up to dc.MaxScanPage of each.
func (d *Data) Locks(ctx context.Context) ([]file.ListedLock, error) {
	var out *dcpb.DataLocksReply
	err := d.first().query(ctx, func(ctx context.Context, c dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = c.Locks(ctx, &dcpb.DataLocksRequest{Header: h})
		return err
	})
	if err != nil {
		return nil, err
	}
	var all []file.ListedLock
	paths := map[uint64]string{} // that data/0 could not tell
	for i, m := range slices.Concat(out.Held, out.Waiting) {
		if len(m.Path) == 0 {
			if _, asked := paths[m.Ino]; !asked && len(paths) < maxPathsAsked {
				paths[m.Ino] = d.path(ctx, file.Ino(m.Ino))
			}
			m.Path = []byte(paths[m.Ino])
		}
		all = append(all, file.ListedLock{Lock: lockOf(m), Node: dc.NodeID(m.Node), Waiting: i >= len(out.Held), Path: string(m.Path)})
	}
	return all, nil
}

const maxPathsAsked = 256

// path climbs from group to group; it is empty if the caller could not find the file, or a group does not answer.
func (d *Data) path(ctx context.Context, ino file.Ino) string {
	out := &dcpb.DataPathReply{From: uint64(ino)}
	for out.From != 0 {
		q := &dcpb.DataPathRequest{Ino: out.From, Below: out.Path}
		err := d.query(ctx, file.Ino(q.Ino), func(ctx context.Context, c dcpb.DataClient, h *dcpb.Header) (err error) {
			q.Header = h
			out, err = c.Path(ctx, q)
			return err
		})
		if err != nil {
			return ""
		}
	}
	return string(out.Path)
}

// UnderLocks tells, once, that this mount's locks of a file have been lost. It also gives a ctx under which changes are sent only as long as the
// locks last that are held of the file now, and are dc.Stale after: a change that waits for a network to heal must not arrive when the
// next holder is at work. It does not block.
func (d *Data) UnderLocks(ctx context.Context, ino file.Ino) (_ context.Context, lost bool) {
	k := &d.locks
	k.mu.Lock()
	defer k.mu.Unlock()
	if f := k.fileLocked(ino); f != nil && slices.ContainsFunc(f.held, isReliedOn) {
		ctx = context.WithValue(ctx, fileSessionKey{}, heldLocks{f, f.losses})
	}
	lost = k.lost[ino]
	delete(k.lost, ino)
	return ctx, lost
}

func isReliedOn(l file.Lock) bool { return l.Start < file.LockNotes }

type fileSessionKey struct{}

// heldLocks stands for the locks of a file until they are lost.
type heldLocks struct {
	file   *lockedFile
	losses int
}

// whileLocked bounds one attempt of a change; see UnderLocks.
func whileLocked(ctx context.Context) (context.Context, context.CancelFunc, error) {
	held, ok := ctx.Value(fileSessionKey{}).(heldLocks)
	if !ok {
		return ctx, func() {}, nil
	}
	s := held.file.s
	s.k.mu.Lock()
	defer s.k.mu.Unlock()
	if err := s.checkLocked(); err != nil {
		return nil, nil, err
	}
	if held.file.losses != held.losses {
		return nil, nil, dc.Errorf(dc.Stale, "lock", held.file.ino.String(), "a new leader has refused the file's locks")
	}
	ctx, cancel := context.WithTimeout(ctx, s.until-s.k.d.cfg.Clock())
	return ctx, cancel, nil
}

// fileLocked finds a file of the session that lives, nil if there is none.
func (k *fileLocks) fileLocked(ino file.Ino) *lockedFile {
	if k.session == nil || k.session.checkLocked() != nil {
		return nil
	}
	return k.session.files[ino]
}

// enter gives a file of the session, and begins one if none lives. The caller leaves the file.
func (k *fileLocks) enter(ino file.Ino) (*lockedFile, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		return nil, dc.Errorf(dc.Unavailable, "lock", ino.String(), "this node is shutting down")
	}
	if k.session == nil || k.session.checkLocked() != nil {
		k.session = newFileSession(k, randomID())
	}
	f := k.session.fileLocked(ino)
	f.users++
	return f, nil
}

func lockGivenUp(ctx context.Context) error {
	return dc.Errorf(dc.KindOf(ctx.Err()), "lock", "", "waited for the leader of the files' group (is a majority of its nodes up? see dcctl status): %w", ctx.Err())
}

func lockMessage(l file.Lock) *dcpb.DataFileLock {
	return &dcpb.DataFileLock{Ino: uint64(l.Ino), Owner: l.Owner, Start: l.Start, End: l.End, Exclusive: l.Exclusive, Flock: l.Flock, Pid: l.PID}
}

func lockMessages(ls file.Locks) (all []*dcpb.DataFileLock) {
	for _, l := range ls {
		all = append(all, lockMessage(l))
	}
	return all
}

func lockOf(m *dcpb.DataFileLock) file.Lock {
	return file.Lock{Ino: file.Ino(m.Ino), Owner: m.Owner, Start: m.Start, End: m.End, Exclusive: m.Exclusive, Flock: m.Flock, PID: m.Pid}
}
