package client

import (
	"context"
	"maps"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// A lockedFile is a file of which a session holds or wants locks.
type lockedFile struct {
	s    *fileSession
	ino  file.Ino
	turn chan struct{} // holds a token while a request about the file is under way

	users   int
	losses  int // how often a leader has refused its locks
	held    file.Locks
	places  map[uint64]bool // in the leader's queue
	doubt   bool            // the leader may know of other locks or places than these
	telling bool            // a goroutine waits for the turn to tell it
	used    time.Duration   // when a lock was last taken under its delegation
}

// leave ends a use of f, and tells whether its session holds something of it, or did at its end.
func (f *lockedFile) leave() (held bool) {
	s := f.s
	s.k.mu.Lock()
	defer s.k.mu.Unlock()
	s.used = s.k.d.cfg.Clock()
	if f.users--; f.doubt {
		chans.Wake(s.doubts)
	} else if f.users == 0 && len(f.held) == 0 && !f.delegatedLocked() {
		delete(s.files, f.ino)
	}
	return slices.ContainsFunc(f.held, isReliedOn)
}

func (f *lockedFile) lock(ctx context.Context, l file.Lock, wait bool) error {
	s := f.s
	s.k.mu.Lock()
	has, err := f.held.Holds(l), f.roomLocked()
	_, busy := f.held.Conflict(l)
	if !has && err == nil && !busy {
		has = f.takeDelegatedLocked(l)
	}
	s.number++
	place := s.number
	s.k.mu.Unlock()
	switch {
	case has:
		return nil
	case err != nil:
		return err
	case wait:
		return f.wait(ctx, l, place)
	case busy && !s.k.confirms(l, lockWaited(ctx)):
		return errUnconfirmed
	case busy:
		return dc.Errorf(dc.Again, "lock", f.ino.String(), "another holder on this node has a conflicting lock")
	}
	_, err = f.take(ctx, dcpb.DataLockOp_DATA_LOCK_OP_TRY, l, 0)
	return err
}

// believes tells whether l is held as it is, by a session that lives.
func (f *lockedFile) believes(l file.Lock) bool {
	f.s.k.mu.Lock()
	defer f.s.k.mu.Unlock()
	return f.s.checkLocked() == nil && f.held.Holds(l)
}

func (f *lockedFile) roomLocked() error {
	if f.s.ranges >= file.MaxLocks {
		return dc.Errorf(dc.NoSpace, "lock", f.ino.String(), "the processes of this node hold %d locks, which is the limit", file.MaxLocks)
	}
	return nil
}

// believeLocked changes what is held by file.Locks.Take or Remove.
func (f *lockedFile) believeLocked(change func(file.Locks, file.Lock) file.Locks, l file.Lock) {
	f.s.ranges -= len(f.held)
	f.held = change(f.held, l)
	f.s.ranges += len(f.held)
}

// wait asks for l until it is granted. Between two requests it does not have the file's turn: the holder may be on this node.
func (f *lockedFile) wait(ctx context.Context, l file.Lock, place uint64) error {
	s := f.s
	s.k.mu.Lock()
	f.places[place] = true
	s.k.mu.Unlock()
	out, err := f.take(ctx, dcpb.DataLockOp_DATA_LOCK_OP_WAIT, l, place)
	for err == nil && !out.Granted {
		// Whatever ends this, the request after it tells how things stand.
		_ = s.k.d.first().query(ctx, func(ctx context.Context, c dcpb.DataClient, h *dcpb.Header) error {
			_, err := c.AwaitLock(ctx, &dcpb.DataLockRequest{Header: h, Session: s.id, Epoch: out.Epoch, Lock: lockMessage(l), Place: place})
			return err
		})
		if err = ctx.Err(); err == nil {
			out, err = f.take(ctx, dcpb.DataLockOp_DATA_LOCK_OP_WAIT, l, place)
		}
	}
	if err != nil && ctx.Err() != nil {
		err = lockGivenUp(ctx)
		bye, cancel := context.WithTimeout(context.WithoutCancel(ctx), lockFarewell)
		defer cancel()
		if out, cerr := f.take(bye, dcpb.DataLockOp_DATA_LOCK_OP_CANCEL, l, place); cerr == nil && out.Granted {
			err = nil
		}
	}
	s.k.mu.Lock()
	defer s.k.mu.Unlock()
	delete(f.places, place)
	f.doubt = f.doubt || err != nil
	return err
}

// take makes a request that may be answered by a grant of l.
func (f *lockedFile) take(ctx context.Context, op dcpb.DataLockOp, l file.Lock, place uint64) (*dcpb.DataLockReply, error) {
	ctx, cancel := context.WithTimeout(ctx, file.LockPatience)
	defer cancel()
	if err := f.begin(ctx); err != nil {
		return nil, err
	}
	defer f.end()
	if err := f.resolve(ctx); err != nil {
		return nil, err
	}
	other := l
	other.Exclusive = !l.Exclusive
	f.s.k.mu.Lock()
	switch converts := f.held.Holds(other); {
	case !converts || op == dcpb.DataLockOp_DATA_LOCK_OP_CANCEL:
	case !l.Exclusive: // a downgrade lets others in
		f.believeLocked(file.Locks.Take, l)
	case l.Flock && op == dcpb.DataLockOp_DATA_LOCK_OP_WAIT: // who waits for a flock has given up the one they had
		f.believeLocked(file.Locks.Remove, l)
	}
	f.s.k.mu.Unlock()
	return f.request(ctx, op, l, place)
}

// yield gives l up, with or without the leader's hearing of it.
func (f *lockedFile) yield(ctx context.Context, l file.Lock) {
	err := f.begin(ctx)
	f.s.k.mu.Lock()
	f.believeLocked(file.Locks.Remove, l)
	f.doubt = f.doubt || err != nil
	delegated := f.delegatedLocked()
	f.s.k.mu.Unlock()
	if err != nil {
		return
	}
	defer f.end()
	if !delegated {
		_, _ = f.request(ctx, dcpb.DataLockOp_DATA_LOCK_OP_UNLOCK, l, 0) // a failure leaves the file in doubt
	}
}

// begin takes the file's turn; end gives it back.
func (f *lockedFile) begin(ctx context.Context) error {
	select {
	case f.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return lockGivenUp(ctx)
	}
}

func (f *lockedFile) end() { <-f.turn }

// resolve tells the leader what is believed of a file that is in doubt, or delegated, which ends that. The caller has the turn.
func (f *lockedFile) resolve(ctx context.Context) error {
	f.s.k.mu.Lock()
	f.undelegateLocked()
	doubt := f.doubt
	f.doubt = false
	f.s.k.mu.Unlock()
	if !doubt {
		return nil
	}
	_, err := f.request(ctx, dcpb.DataLockOp_DATA_LOCK_OP_STATE, file.Lock{Ino: f.ino}, 0)
	if dc.KindOf(err) == dc.Conflict {
		f.s.k.mu.Lock()
		defer f.s.k.mu.Unlock()
		f.s.loseLocked(err.Error())
		return f.s.err
	}
	return err
}

// tellLocked has f resolved in its turn, unless that is waited for already. A failure leaves it in doubt, for the session's next round.
// Each file has a goroutine: the turn of one may be with a request that waits for another node, which waits to be told of the next.
func (f *lockedFile) tellLocked(ctx context.Context) {
	if f.telling {
		return
	}
	f.telling = true
	f.users++
	f.s.k.running.Go(func() {
		defer f.leave()
		err := f.begin(ctx)
		f.s.k.mu.Lock()
		f.telling = false
		f.s.k.mu.Unlock()
		if err == nil {
			defer f.end()
			_ = f.resolve(ctx)
		}
	})
}

// request asks until the leader of the session's epoch answers, and believes what that grants. The caller has the turn.
func (f *lockedFile) request(ctx context.Context, op dcpb.DataLockOp, l file.Lock, place uint64) (*dcpb.DataLockReply, error) {
	s := f.s
	for {
		var out *dcpb.DataLockReply
		epoch, err := s.await(ctx)
		if err == nil {
			err = s.k.d.first().query(ctx, func(ctx context.Context, c dcpb.DataClient, h *dcpb.Header) (err error) {
				out, err = f.attempt(ctx, c, &dcpb.DataLockRequest{Header: h, Session: s.id, Epoch: epoch, Op: op, Lock: lockMessage(l), Place: place})
				return err
			})
		}
		if again, err := f.answered(l, epoch, out, err); !again {
			return out, err
		}
	}
}

// attempt sends q once. If it fails it may yet arrive, after later requests: those tell the leader to ignore all numbers so far.
func (f *lockedFile) attempt(ctx context.Context, c dcpb.DataClient, q *dcpb.DataLockRequest) (*dcpb.DataLockReply, error) {
	s := f.s
	s.k.mu.Lock()
	s.number++
	q.Number, q.Settled = s.number, s.settled
	q.Repeats, q.Waited = true, int64(lockWaited(ctx))
	if q.Op == dcpb.DataLockOp_DATA_LOCK_OP_STATE {
		q.Held, q.Waiting = lockMessages(f.held), slices.Collect(maps.Keys(f.places))
	}
	q.Delegable = (q.Op == dcpb.DataLockOp_DATA_LOCK_OP_TRY || q.Op == dcpb.DataLockOp_DATA_LOCK_OP_WAIT) && s.wantsDelegationLocked(f.ino)
	s.k.mu.Unlock()
	out, err := c.Lock(ctx, q)
	if err = rpc.FromStatus(err); err != nil && dc.KindOf(err) != dc.Again {
		s.k.mu.Lock()
		defer s.k.mu.Unlock()
		s.settled = max(s.settled, q.Number+1)
		f.doubt = f.doubt || q.Delegable // it may have been delegated, whatever the next attempt hears
	}
	return out, err
}

// answered takes in the outcome of a request that was made in epoch, or says that it is to be made again.
func (f *lockedFile) answered(l file.Lock, epoch uint64, out *dcpb.DataLockReply, err error) (again bool, _ error) {
	s := f.s
	s.k.mu.Lock()
	defer s.k.mu.Unlock()
	switch {
	case s.checkLocked() != nil:
		return false, s.err
	case err != nil && dc.KindOf(err) == dc.Stale: // its number was settled along with another file's request
		return true, nil
	case err != nil:
		f.doubt = f.doubt || dc.KindOf(err) != dc.Again
		return false, err
	case epoch != s.epoch: // a deposed leader's word, which the claim to the new one did not have
		return true, nil
	case out.Unknown:
		s.unknownLocked()
		return true, nil
	case out.Unconfirmed:
		return false, errUnconfirmed
	case out.Granted:
		f.believeLocked(file.Locks.Take, l)
		chans.Wake(s.listen)
	}
	if out.Delegated {
		f.delegateLocked()
	}
	return false, nil
}
