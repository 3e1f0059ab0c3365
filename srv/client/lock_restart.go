package client

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/retry"
)

// How a session outlives a planned restart: docs/design/locks.md#restarts.

const (
	lockSessionName = "lock-session" // in the handover.State
	// suspendTimeout bounds each of the two waits of [Lock.Suspend] for the leader.
	suspendTimeout = time.Second
	suspendPoll    = 2 * time.Millisecond
	resumeRetry    = 250 * time.Millisecond
)

// A restartStep is what every keep-alive says about restarts. The leader logs one that has a new serial.
type restartStep struct {
	serial     uint64
	restarting bool
	firstOwner uint64
}

// restartState is the part of a session that restarts need. It is guarded by the session's mu.
type restartState struct {
	step      restartStep
	stopping  bool                  // step is this daemon's last
	extended  bool                  // and the leader has confirmed it
	renewed   time.Duration         // when the latest keep-alive that was answered was sent
	inherited map[uint64]*LockLease // by owner, until they are claimed or released
}

type savedLockSession struct {
	ID, Serial, LastOwner uint64
	TTL, Until            time.Duration // Until is by the clock of the Lock
	// Leases has all that the leader may have under the session, also what was being acquired or released.
	Leases []SavedLockLease
}

// A SavedLockLease is a [LockLease] for [Lock.Claim] in the next daemon.
type SavedLockLease struct {
	Session, Owner uint64
	Path           []byte
	RowKey         []byte      `json:",omitempty"`
	Keep           bool        `json:",omitempty"`
	Fence          dc.Revision `json:",omitempty"`
}

func (s *lockSession) step() restartStep {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.restart.step
}

// resuming tells whether holders may still be waiting for a daemon. One that fails to start leaves their session alone.
func (s *lockSession) resuming() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.restart.inherited != nil
}

// PrepareRestart makes what is held, and what is taken from now on, last for dc.RestartHold under any leader.
func (l *Lock) PrepareRestart(ctx context.Context) error {
	if err := l.c.cfg.Formats.Check(dc.Format013); err != nil {
		return err
	}
	l.restarting.Store(true)
	s := l.usedSession()
	if s == nil {
		return nil
	}
	if err := l.extend(ctx, s); err != nil {
		return err
	}
	// A program that keeps a deadline of its own, as `dcctl lock run` does, must get to read the new one.
	if at := time.Duration(l.watchedAt.Load()); at != 0 && l.now()-at < dc.LockSessionMargin {
		retry.Sleep(ctx, dc.LockSessionMargin)
	}
	return nil
}

// usedSession returns nil unless a session lives and has users.
func (l *Lock) usedSession() *lockSession {
	l.mu.Lock()
	s := l.session
	l.mu.Unlock()
	if s == nil || s.err() != nil {
		return nil
	}
	if idle, _ := s.idle(); idle {
		return nil
	}
	return s
}

// extend has the leader log that the session's daemon is stopping, unless it has done so.
func (l *Lock) extend(ctx context.Context, s *lockSession) error {
	s.mu.Lock()
	r := &s.restart
	if !r.stopping {
		r.stopping, r.step.serial, r.step.restarting = true, r.step.serial+1, true
	}
	extended := r.extended
	s.mu.Unlock()
	if extended {
		return nil
	}
	return l.renew(dc.WithPrincipal(ctx, dc.System(l.c.Node())), s)
}

// Save describes a lease that an open file keeps over the restart.
func (x *LockLease) Save() SavedLockLease {
	s := x.session
	s.mu.Lock()
	if _, ok := s.leases[x]; ok {
		s.leases[x] = true
	}
	s.mu.Unlock()
	saved := x.describe()
	saved.RowKey, saved.Fence = []byte(x.rowKey), x.Fence()
	return saved
}

func (x *LockLease) describe() SavedLockLease {
	return SavedLockLease{Session: x.session.id, Owner: x.owner, Path: []byte(x.path), Keep: x.keep}
}

// Suspend is [Lock.Close] that leaves a session with users in next. That may be nil.
func (l *Lock) Suspend(ctx context.Context, next *handover.State) error {
	if s := l.usedSession(); s != nil && next != nil {
		s.awaitReleases(ctx)
	}
	s := l.usedSession()
	if s == nil || next == nil {
		return l.Close(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, suspendTimeout)
	defer cancel()
	_ = l.extend(ctx, s) // otherwise the next daemon has what is left of the ordinary time

	l.mu.Lock()
	s.mu.Lock()
	l.closed = true // nothing is sent any more, and so no lease may be forgotten before it is listed
	saved := savedLockSession{
		ID: s.id, Serial: s.restart.step.serial, LastOwner: l.owner.Load(), TTL: s.ttl, Until: s.until,
	}
	for x := range s.leases {
		saved.Leases = append(saved.Leases, x.describe())
	}
	lost := s.errLocked() != nil
	s.endLocked(dc.Errorf(dc.Stale, "lock.session", "", "this node's daemon is being restarted"))
	s.mu.Unlock()
	l.mu.Unlock()
	l.stop()
	l.wg.Wait()
	if lost {
		return nil
	}
	return handover.Put(next, lockSessionName, saved)
}

// awaitReleases gives closed files and interrupted waits the time to let go, so that others need not wait for the next
// daemon.
func (s *lockSession) awaitReleases(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, suspendTimeout)
	defer cancel()
	for !s.allSaved() && retry.Sleep(ctx, suspendPoll) {
	}
}

func (s *lockSession) allSaved() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, saved := range s.leases {
		if !saved {
			return false
		}
	}
	return true
}

// Resume continues the session that the previous daemon has left, if any. It must come before any other call. What has
// not been claimed when from is settled is released.
func (l *Lock) Resume(from *handover.State) {
	saved, ok := handover.Take[savedLockSession](from, lockSessionName)
	if !ok {
		return
	}
	s := l.newSession(saved.ID, saved.TTL, saved.Until)
	s.restart.step = restartStep{serial: saved.Serial + 1, restarting: true, firstOwner: saved.LastOwner + 1}
	s.restart.inherited = map[uint64]*LockLease{}
	for _, x := range saved.Leases {
		if s.restart.inherited[x.Owner] == nil { // a conversion is listed twice
			s.users++
			s.restart.inherited[x.Owner] = l.leaseOf(s, x.Owner, string(x.Path), x.Keep)
		}
	}
	l.owner.Store(saved.LastOwner)
	l.session = s
	l.wg.Go(func() { l.keepAlive(s) })
	l.wg.Go(func() { l.finishRestart(s, from.Settled()) })
}

// Claim continues a lease of the previous daemon. If that has been lost, or claimed already, the result is stale.
func (l *Lock) Claim(saved SavedLockLease) *LockLease {
	l.mu.Lock()
	s := l.session
	l.mu.Unlock()
	x := s.claim(saved)
	if x == nil {
		s = l.newSession(saved.Session, 0, 0)
		s.end(dc.Errorf(dc.Stale, "lock.session", "",
			"this node lost its session before or while its daemon restarted, so another may hold its locks; "+
				"open the file again"))
		s.users++
		return l.leaseOf(s, saved.Owner, string(saved.Path), saved.Keep)
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.rowKey, x.fence = string(saved.RowKey), saved.Fence
	return x
}

func (s *lockSession) claim(saved SavedLockLease) *LockLease {
	if s == nil || s.id != saved.Session {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	x := s.restart.inherited[saved.Owner]
	delete(s.restart.inherited, saved.Owner)
	return x
}

// finishRestart releases what nobody has claimed, and returns the session to its ordinary time to live.
func (l *Lock) finishRestart(s *lockSession, settled <-chan struct{}) {
	select {
	case <-settled:
	case <-s.ctx.Done():
		return
	}
	// From this answer on the leader refuses late acquisitions of the previous daemon, which could overtake a release.
	if !l.insistOnRenewal(s) {
		return
	}
	s.mu.Lock()
	inherited := s.restart.inherited
	if s.restart.inherited = nil; !s.restart.stopping {
		s.until = min(s.until, s.restart.renewed+s.ttl-dc.LockSessionMargin)
	}
	s.mu.Unlock()
	for _, x := range inherited {
		x.Abandon()
	}
	// Programs that have read the long deadline get the time to read the short one before the leader goes by it.
	if !retry.Sleep(s.ctx, dc.LockSessionMargin) {
		return
	}
	s.mu.Lock()
	if r := &s.restart; !r.stopping {
		r.step.serial, r.step.restarting = r.step.serial+1, false
	}
	s.mu.Unlock()
	l.insistOnRenewal(s)
}

// insistOnRenewal returns false if the session ends before a keep-alive is answered.
func (l *Lock) insistOnRenewal(s *lockSession) bool {
	for l.renew(s.ctx, s) != nil {
		if s.err() != nil || !retry.Sleep(s.ctx, resumeRetry) {
			return false
		}
	}
	return true
}
