package client

import (
	"context"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dcpb"
)

// BootTime is a clock that also runs while the machine sleeps: a node that was suspended must not believe in its old session.
// Tests in virtual time replace it before they start.
var BootTime = leaseclock.Now

// A lockSession is one session of this node, as far as this node may trust in it: until the time its last acknowledged keep-alive was *sent*
// plus the TTL, less a margin. It ends once and for ever; a keep-alive that is acknowledged later changes nothing.
type lockSession struct {
	id  uint64
	ttl time.Duration
	now func() time.Duration

	ctx  context.Context // the session's lifetime: what goes on under it in the background stops with it
	stop context.CancelFunc
	busy chan struct{} // holds a token when somebody has begun to need the session

	work    chan func()   // to a goroutine that waits
	waiting chan struct{} // tokens of those

	mu    sync.Mutex
	until time.Duration
	dead  error // why it has ended
	users int   // leases held or waited for

	leases  map[*LockLease]bool // of the users; true if it has been saved for the next daemon
	restart restartState

	overdue bool // a keep-alive is: the session is in jeopardy
	lost    bool // it ended with users
}

// err tells whether the session can still be trusted, and ends it if its time is up.
func (s *lockSession) err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.errLocked()
}

func (s *lockSession) errLocked() error {
	if s.dead == nil && s.now() >= s.until {
		s.endLocked(dc.Errorf(dc.Stale, "lock.session", "", "this node lost its session: no keep-alive was answered for %s, so another may hold its locks; open the file again",
			s.ttl-dc.LockSessionMargin))
	}
	return s.dead
}

func (s *lockSession) endLocked(why error) {
	if s.dead == nil {
		s.dead, s.lost = why, s.users > 0
		s.stop()
	}
}

func (s *lockSession) end(why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endLocked(why)
}

// renewed moves the end of trust after a keep-alive sent at sent was acknowledged. The leader's time to live counts
// only for the step that this daemon has taken to stop: the one that it has inherited is about to be shortened.
func (s *lockSession) renewed(sent time.Duration, step restartStep, leaderTTL time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.errLocked() != nil {
		return
	}
	ttl := s.ttl
	if s.restart.stopping && step == s.restart.step {
		ttl, s.restart.extended = leaderTTL, true
	}
	s.until, s.restart.renewed = max(s.until, sent+ttl-dc.LockSessionMargin), max(s.restart.renewed, sent)
}

// use counts a user; it fails if the session has ended.
func (s *lockSession) use() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.errLocked(); err != nil {
		return err
	}
	s.users++
	if s.users == 1 {
		chans.Wake(s.busy)
	}
	return nil
}

func (s *lockSession) unuse(x *LockLease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.users--
	delete(s.leases, x)
}

// idle tells whether nobody needs the session, and how long it can still be trusted.
func (s *lockSession) idle() (idle bool, left time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.users == 0, s.until - s.now()
}

// use gives a session that lives, counted as used, and opens one if there is none.
func (l *Lock) use(ctx context.Context) (*lockSession, error) {
	for {
		l.mu.Lock()
		s := l.session
		l.mu.Unlock()
		if s != nil && s.use() == nil {
			if !l.restarting.Load() {
				return s, nil
			}
			if err := l.extend(ctx, s); err != nil {
				s.unuse(nil)
				return nil, err
			}
			return s, nil
		}
		select {
		case <-l.opening:
		case <-ctx.Done():
			return nil, dc.Errorf(dc.KindOf(ctx.Err()), "lock.session", "", "waiting for a session: %w", ctx.Err())
		}
		err := l.open(ctx, s)
		l.opening <- struct{}{}
		if err != nil {
			return nil, err
		}
	}
}

// open begins a session, unless somebody else has done it since the caller looked. The caller holds the token of opening.
func (l *Lock) open(ctx context.Context, seen *lockSession) error {
	l.mu.Lock()
	current, closed := l.session, l.closed
	l.mu.Unlock()
	if closed {
		return dc.Errorf(dc.Stale, "lock.session", "", "this node is shutting down")
	}
	if current != seen {
		return nil
	}
	// The node's sessions are numbered, so that a late copy of this request from before a restart cannot end a later session.
	node := uint64(l.c.Node())
	ctx = dc.WithPrincipal(ctx, dc.System(l.c.Node()))
	const tries = 3 // a number can be taken by an attempt of ours whose answer was lost
	for try := 1; ; try++ {
		gen, err := lockCall(ctx, l, false, func(ctx context.Context, c dcpb.LockClient, h *dcpb.Header) (*dcpb.LockGenerationReply, error) {
			return c.Generation(ctx, &dcpb.LockGenerationRequest{Header: h, Node: node})
		})
		if err != nil {
			return err
		}
		sent := l.now()
		r, err := lockCall(ctx, l, true, func(ctx context.Context, c dcpb.LockClient, h *dcpb.Header) (*dcpb.LockOpenSessionReply, error) {
			return c.OpenSession(ctx, &dcpb.LockOpenSessionRequest{Header: h, Node: node, Generation: gen.Generation + 1, TtlMs: uint32(l.ttl.Milliseconds())})
		})
		if err == nil {
			return l.begin(r, sent)
		}
		if dc.KindOf(err) != dc.Conflict || try == tries {
			return err
		}
	}
}

// begin starts to keep a new session alive.
func (l *Lock) begin(r *dcpb.LockOpenSessionReply, sent time.Duration) error {
	ttl := time.Duration(r.TtlMs) * time.Millisecond
	s := l.newSession(r.Session, ttl, sent+ttl-dc.LockSessionMargin)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		s.stop()
		return dc.Errorf(dc.Stale, "lock.session", "", "this node is shutting down")
	}
	l.session = s
	l.wg.Go(func() { l.keepAlive(s) })
	return nil
}

func (l *Lock) newSession(id uint64, ttl, until time.Duration) *lockSession {
	s := &lockSession{id: id, ttl: ttl, now: l.now, until: until, busy: make(chan struct{}, 1)}
	s.work, s.waiting, s.leases = make(chan func()), make(chan struct{}, idleWorkers), map[*LockLease]bool{}
	s.ctx, s.stop = context.WithCancel(l.base)
	return s
}

// keepAlive renews a session while it is used and lets it lapse while it is not.
func (l *Lock) keepAlive(s *lockSession) {
	defer s.stop()
	defer l.reportEnd(s)
	timer := time.NewTimer(s.ttl / 3)
	defer timer.Stop()
	for s.err() == nil {
		idle, left := s.idle()
		wait := left
		if !idle {
			wait = min(s.ttl/3, left)
		}
		timer.Reset(max(wait, 0))
		select {
		case <-timer.C:
		case <-s.busy: // it may be used again with little time left
			if _, left := s.idle(); left > 2*s.ttl/3 {
				continue
			}
		case <-s.ctx.Done():
			return
		}
		if idle, _ := s.idle(); !idle && s.err() == nil {
			l.watchRenewal(s, func() error { return l.renew(s.ctx, s) })
		}
	}
}

// renew sends keep-alives until one is answered or the session's time is up.
func (l *Lock) renew(ctx context.Context, s *lockSession) error {
	_, left := s.idle()
	ctx, cancel := context.WithTimeout(ctx, max(left, 0))
	defer cancel()
	var sent time.Duration
	step := s.step()
	r, err := lockCall(ctx, l, false, func(ctx context.Context, c dcpb.LockClient, h *dcpb.Header) (*dcpb.LockKeepAliveReply, error) {
		sent = l.now() // of the attempt that is answered
		return c.KeepAlive(ctx, &dcpb.LockKeepAliveRequest{
			Header: h, Session: s.id, Serial: step.serial, Restarting: step.restarting, FirstOwner: step.firstOwner,
		})
	})
	switch {
	case err == nil:
		s.renewed(sent, step, time.Duration(r.TtlMs)*time.Millisecond)
	case dc.KindOf(err) == dc.Stale:
		s.end(err)
	}
	return err
}

// idleWorkers is how many goroutines of a session may wait for work: their stacks have grown already, which costs a new one a third of its call.
const idleWorkers = 128

// spawn runs fn in the background; Close waits for it. After Close it runs nothing and says false.
func (l *Lock) spawn(s *lockSession, fn func()) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return false
	}
	select {
	case s.work <- fn:
	default:
		l.wg.Go(func() { s.serve(fn) })
	}
	return true
}

// serve runs fn and then the session's further work, until that is over or too many others wait for it.
func (s *lockSession) serve(fn func()) {
	for {
		fn()
		select {
		case s.waiting <- struct{}{}:
		default:
			return
		}
		select {
		case fn = <-s.work:
			<-s.waiting
		case <-s.ctx.Done():
			return
		}
	}
}

// Close ends the session, as lost if anything is still held under it, and waits for everything in the background. ctx bounds the telling of
// the leader; if it cannot be told, the session expires there. Leases are Stale afterwards.
func (l *Lock) Close(ctx context.Context) error {
	l.mu.Lock()
	s := l.session
	l.closed = true
	l.mu.Unlock()
	var err error
	shutDown := dc.Errorf(dc.Stale, "lock.session", "", "this node has shut down")
	if s != nil && s.resuming() {
		s.end(shutDown)
	} else if s != nil && s.err() == nil {
		idle, left := s.idle()
		s.end(shutDown)
		ctx, cancel := context.WithTimeout(dc.WithPrincipal(ctx, dc.System(l.c.Node())), left)
		defer cancel()
		_, err = lockCall(ctx, l, true, func(ctx context.Context, c dcpb.LockClient, h *dcpb.Header) (*dcpb.LockChangeReply, error) {
			return c.EndSession(ctx, &dcpb.LockEndSessionRequest{Header: h, Session: s.id, Lost: !idle})
		})
	}
	l.stop()
	l.wg.Wait()
	return err
}
