package lock

import (
	"context"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"golang.org/x/sync/semaphore"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/internal/gate"
	"missingos/srv/replica"
	"missingos/srv/shortlease"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

const (
	// grace is added to every session's TTL when a leader takes over, for the time that callers need to find it.
	grace          = 2 * time.Second
	proposeTimeout = 5 * time.Second
	retryAfter     = 250 * time.Millisecond
	// paused is how late a timer of the leader may fire before it takes itself for having been stopped: then it could not hear
	// keep-alives, and gives everybody a full TTL again.
	paused        = 2 * time.Second
	atOnce        = 16 // proposals of one round of housekeeping
	compactSlack  = 1024
	duesRemembred = 100_000

	compactSlackBytes = 16 * dc.MiB
)

// A term is this node's time as leader of one lock group.
type term struct {
	replica replica.Replica
	lean    func() error    // see Config
	over    <-chan struct{} // closed at its end
	watches atomic.Int64
	gate    *gate.Gate

	reportWork func(id uint64, what string, err error) // records the outcome for one session, lease or lock

	dirs        *shortlease.Dirs
	shortLeases shortlease.Table
	keyLeases   *keyLeases

	keyCommands, keyScans *semaphore.Weighted

	mu      sync.Mutex
	epoch   uint64
	leases  map[uint64]*lease
	reap    map[uint64]bool  // sessions that have ended and left something
	due     map[string]int64 // locks to look at again, by cluster clock
	crowded bool             // history is over its bounds, perhaps
	grown   int              // bytes of history since it was last taken to be
	age     time.Duration    // that history may reach, as of the last trim; 0: any
	aged    time.Time        // when the oldest history will be too old; zero: never, or not known
	waiters map[waiter]chan struct{}
	woken   chan struct{} // holds one token when there is news for run
	closer  chan struct{} // likewise for expireSessions, when a deadline may have come closer
}

// pathSeed makes a number of the path of a lock, for reportWork.
var pathSeed = maphash.MakeSeed()

// A lease is how long a session may still be silent.
type lease struct {
	ttl      time.Duration
	serial   uint64 // of the session's record that ttl is from
	node     uint64
	deadline time.Time
	ending   bool // its end is proposed: never renewed again in this term
}

// A waiter is an Await under way.
type waiter struct {
	path           string
	session, owner uint64
}

// lead runs one term.
func (s *Service) lead(ctx context.Context, r replica.Replica) {
	t := &term{
		replica: r, lean: s.lean, over: ctx.Done(), leases: map[uint64]*lease{}, reap: map[uint64]bool{}, due: map[string]int64{},
		waiters: map[waiter]chan struct{}{}, woken: make(chan struct{}, 1), crowded: true,
		keyLeases: newKeyLeases(), closer: make(chan struct{}, 1),
		reportWork: func(id uint64, what string, err error) {
			unattended.Locks.ReportOn(ctx, s.log, unattended.Subject{Group: r.Group(), ID: id}, what, err)
		},
	}
	t.keyCommands, t.keyScans = semaphore.NewWeighted(keyCommandSlots), semaphore.NewWeighted(keyScans)
	t.dirs = shortlease.NewDirs(r, ctx.Done(), isDir)
	t.gate = gate.New(gate.Config{
		Replica: r, Ended: t.over, Replacements: &s.replacements, Dirs: t.dirs, Values: &t.shortLeases,
		Barrier: t.barrier,
	})
	var running sync.WaitGroup
	running.Go(func() { t.gate.Run(ctx) })
	defer running.Wait()
	// From here on t hears of sessions; what it does not hear of is read by takeOver.
	defer s.leaders.Begin(r.Group(), t)()
	for !t.takeOver(ctx) {
		if !retry.Sleep(ctx, retryAfter) {
			return
		}
	}
	s.log.Info("leads the lock group", "group", r.Group().String(), "sessions", t.sessions())
	running.Go(func() { t.expireLeases(ctx, t.epoch) })
	running.Go(func() { t.expireSessions(ctx, t.epoch) })
	t.run(ctx)
}

func (t *term) sessions() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.leases)
}

// takeOver begins a new epoch and gives every session its full TTL.
func (t *term) takeOver(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	res, err := t.do(ctx, t.replica.NewID(), &command.LockTakeOver{})
	if err != nil {
		replica.StartFailed(t.replica, err)
		return false
	}
	var sessions []*command.LockSession
	var dues []lock.Due
	err = t.replica.Local(func(rd storage.Reader) error {
		for after := uint64(0); ; {
			page := lock.Sessions(rd, after, dc.MaxScanPage)
			sessions = append(sessions, page...)
			if len(page) < dc.MaxScanPage {
				break
			}
			after = page[len(page)-1].Session
		}
		dues = lock.Dues(rd, duesRemembred)
		return nil
	})
	if err != nil {
		replica.StartFailed(t.replica, err)
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.epoch = res.Epoch
	for _, se := range sessions {
		if se.Ended {
			t.reap[se.Session] = true
		} else if t.leases[se.Session] == nil {
			t.openLocked(se, grace)
		}
	}
	for _, d := range dues {
		t.due[d.Path] = d.AtMs
	}
	return true
}

func (t *term) openLocked(se *command.LockSession, extra time.Duration) {
	ttl := ttlOf(se)
	t.leases[se.Session] = &lease{ttl: ttl, serial: se.Serial, node: se.Node, deadline: time.Now().Add(ttl + extra)}
}

// observe hears of an applied event.
func (t *term) observe(ev any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch ev := ev.(type) {
	case lock.Opened:
		t.openLocked(ev.Session, 0)
		chans.Wake(t.closer)
	case lock.Ended:
		delete(t.leases, ev.Session)
		if ev.More {
			t.reap[ev.Session] = true
		}
		for w, ch := range t.waiters {
			if w.session == ev.Session {
				chans.Wake(ch)
			}
		}
	case lock.Due:
		t.due[ev.Path] = ev.AtMs
	case lock.Dequeued:
		t.signalLocked(waiter{ev.Path, ev.Session, ev.Owner})
		return
	case *command.LockHistory:
		for _, e := range ev.Events {
			if e.Kind == command.LockEvent_KIND_LOCK {
				t.signalLocked(waiter{e.Path, e.Hold.Session, e.Hold.Owner})
			}
		}
		switch t.grown += size(ev); {
		case ev.Revision%compactSlack == 0 || t.grown > compactSlackBytes:
			t.crowded, t.grown = true, 0
		case t.age > 0 && t.aged.IsZero():
			t.aged = time.Now().Add(t.age)
		default:
			return
		}
	}
	chans.Wake(t.woken)
}

func (t *term) signalLocked(w waiter) {
	if ch := t.waiters[w]; ch != nil {
		chans.Wake(ch)
	}
}

// run does the housekeeping until the term is over. With nothing to do it sleeps.
func (t *term) run(ctx context.Context) {
	for ctx.Err() == nil {
		work, next := t.work()
		if len(work) > 0 {
			var g errgroup.Group
			g.SetLimit(atOnce)
			for _, w := range work {
				g.Go(func() error {
					ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
					defer cancel()
					w(ctx)
					return nil
				})
			}
			_ = g.Wait() // nothing fails: what is not done comes up again
			continue
		}
		rest(ctx, next, t.woken)
	}
}

// rest waits until next, for news, or for the end of the term.
func rest(ctx context.Context, next time.Time, news <-chan struct{}) {
	var fire <-chan time.Time
	if !next.IsZero() {
		timer := time.NewTimer(max(time.Until(next), 0))
		defer timer.Stop()
		fire = timer.C
	}
	select {
	case <-fire:
	case <-news:
	case <-ctx.Done():
	}
}

// work gives what is to be done now, and when there will be more (zero: not foreseeable).
func (t *term) work() (work []func(context.Context), next time.Time) {
	now, clock := time.Now(), t.replica.Clock()
	soonest := func(at time.Time) {
		if next.IsZero() || at.Before(next) {
			next = at
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for id := range t.reap {
		work = append(work, t.reapOne(id))
	}
	for path, at := range t.due {
		if at <= clock {
			work = append(work, t.advance(path))
		} else {
			soonest(now.Add(time.Duration(at-clock) * time.Millisecond))
		}
	}
	if !t.aged.IsZero() && !t.aged.After(now) {
		t.crowded = true
	} else if !t.aged.IsZero() {
		soonest(t.aged)
	}
	if t.crowded {
		t.crowded, t.aged = false, time.Time{}
		work = append(work, t.trim)
	}
	return work, next
}

func (t *term) reapOne(id uint64) func(context.Context) {
	return func(ctx context.Context) {
		res, err := t.do(ctx, t.replica.NewID(), &command.LockReap{Session: id})
		t.reportWork(id, "release the locks of ended sessions", err)
		if err != nil {
			retry.Sleep(ctx, retryAfter)
			return
		}
		if !res.More {
			t.mu.Lock()
			delete(t.reap, id)
			t.mu.Unlock()
		}
	}
}

func (t *term) advance(path string) func(context.Context) {
	at := t.due[path]
	return func(ctx context.Context) {
		res, err := t.do(ctx, t.replica.NewID(), &command.LockAdvance{Path: path})
		t.reportWork(maphash.String(pathSeed, path), "grant locks to their waiters", err)
		if err != nil || res.More {
			retry.Sleep(ctx, retryAfter/10)
			return
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.due[path] == at { // else it was asked for again
			delete(t.due, path)
		}
	}
}
