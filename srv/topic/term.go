package topic

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/internal/gate"
	"missingos/srv/replica"
	"missingos/srv/sharedquota"
	"missingos/srv/shortlease"
	"missingos/storage"
	"missingos/storage/machine/topic"
)

const (
	proposeTimeout = 5 * time.Second
	retryAfter     = 250 * time.Millisecond
	reportEvery    = 10 * time.Second // long work, or work that fails, is logged so often
)

// A term is this node's time as leader of one topic group.
type term struct {
	cfg     *Config
	replica replica.Replica
	log     *slog.Logger
	over    <-chan struct{}             // closed at its end
	start   func(func(context.Context)) // runs a goroutine until then; called under mu, unless ended
	serving atomic.Bool
	streams atomic.Int64
	gate    *gate.Gate
	dirs    *shortlease.Dirs
	ends    shortlease.Table // of partitions, by topic
	quotas  sharedquota.Meter
	overdue overdueMessages // only tick uses it

	starting starting

	staging   *semaphore.Weighted // held while the group's staged pieces are in use
	unstaging bell
	// publishing is taken before staging, so that the leader's own commands wait behind at most two publishes.
	publishing *semaphore.Weighted

	timers, garbage, tending bell
	noDraftUntil             time.Time // of the goroutine that tends

	mu        sync.Mutex
	ended     bool
	timerMs   uint64               // when timers wakes by itself
	untended  map[uint64]time.Time // topics, and when they are to be looked at
	couriers  map[dc.GroupID]*courier
	dealers   map[uint64]map[string]*dealer // by topic and consumer group
	listeners map[any]map[bell]bool         // by the event that they wait for
}

// A bell wakes one goroutine; ringing never blocks.
type bell chan struct{}

func newBell() bell { return make(bell, 1) }

func (b bell) ring() { chans.Wake(b) }

// wait returns when the bell has rung or after d; false if ctx has ended. A nil bell never rings.
func (b bell) wait(ctx context.Context, d time.Duration) bool {
	if d > 0 {
		timer := time.NewTimer(d)
		defer timer.Stop()
		select {
		case <-b:
		case <-timer.C:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// lead runs one term.
func (s *Service) lead(ctx context.Context, r replica.Replica) {
	var wg sync.WaitGroup
	t := &term{
		cfg: &s.cfg, replica: r, log: s.cfg.Log.With("group", r.Group().String()), over: ctx.Done(),
		start:  func(fn func(context.Context)) { wg.Go(func() { fn(ctx) }) },
		timers: newBell(), garbage: newBell(), tending: newBell(), dirs: shortlease.NewDirs(r, ctx.Done(), nil),
		untended: map[uint64]time.Time{}, couriers: map[dc.GroupID]*courier{}, dealers: map[uint64]map[string]*dealer{}, listeners: map[any]map[bell]bool{},
	}
	t.staging, t.publishing, t.unstaging = semaphore.NewWeighted(1), semaphore.NewWeighted(1), newBell()
	t.gate = gate.New(gate.Config{Replica: r, Ended: t.over, Dirs: t.dirs, Values: &t.ends, Barrier: t.barrier})
	t.start(t.gate.Run)
	end := s.leaders.Begin(r.Group(), t) // from here on t hears of events; what was before is read by takeOver
	t.chore(ctx, "take over", nil, func(ctx context.Context) (time.Duration, error) {
		wait, err := t.takeOver(ctx)
		if err != nil {
			replica.StartFailed(r, err)
		}
		return wait, err
	})
	end()
	t.mu.Lock()
	t.ended = true
	t.mu.Unlock()
	wg.Wait()
}

// takeOver finds what the last leader has left to do, and begins to serve.
func (t *term) takeOver(ctx context.Context) (time.Duration, error) {
	if err := t.upgrade(ctx); err != nil {
		return 0, err
	}
	var left []any
	err := t.replica.Local(func(rd storage.Reader) error {
		for id := range topic.TendedTopics(rd) {
			left = append(left, topic.Changed{Topic: id})
		}
		for _, g := range topic.Addressees(rd) {
			left = append(left, topic.Posted{To: g})
		}
		for id, name := range topic.TimedGroups(rd) {
			_ = t.withDealer(id, name, func(*dealer) {}) // the term ends after this
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	t.observe(left)
	t.start(func(ctx context.Context) { t.chore(ctx, "timers", t.timers, t.tick) })
	t.start(func(ctx context.Context) { t.chore(ctx, "garbage", t.garbage, t.sweep) })
	t.start(func(ctx context.Context) { t.chore(ctx, "retention", t.tending, t.tend) })
	t.start(func(ctx context.Context) { t.chore(ctx, "staged pieces", t.unstaging, t.unstage) })
	t.serving.Store(true)
	return never, nil
}

// observe wakes who waits for what was applied. It runs on the apply path.
func (t *term) observe(events []any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, ev := range events {
		switch ev := ev.(type) {
		case topic.Appended:
			t.appendedLocked(ev)
		case topic.Changed:
			t.tellLocked(ev)
			t.tendByLocked(ev.Topic, time.Now())
			for _, d := range t.dealers[ev.Topic] {
				d.wakeLocked(d.line.Len()) // they find out what it was by asking
				d.bell.ring()
			}
		case topic.Received:
			t.tellLocked(ev)
		case topic.Posted:
			t.postedLocked(ev.To)
		case topic.Littered:
			t.garbage.ring()
		case topic.Scheduled:
			if ev.DueMs < t.timerMs {
				t.timers.ring()
			}
		}
	}
}

func (t *term) appendedLocked(ev topic.Appended) {
	t.tellLocked(topic.Appended{Topic: ev.Topic, Partition: ev.Partition})
	if ev.Tended {
		t.tendByLocked(ev.Topic, time.Now().Add(tendAfter))
	}
	for _, d := range t.dealers[ev.Topic] {
		if d.line.Len() > 0 {
			d.bell.ring()
		}
	}
}

func (t *term) tellLocked(event any) {
	for b := range t.listeners[event] {
		b.ring()
	}
}

// listen gives a bell that rings at each of the events, until stop.
func (t *term) listen(events ...any) (b bell, stop func()) {
	b = newBell()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, ev := range events {
		if t.listeners[ev] == nil {
			t.listeners[ev] = map[bell]bool{}
		}
		t.listeners[ev][b] = true
	}
	return b, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		for _, ev := range events {
			if delete(t.listeners[ev], b); len(t.listeners[ev]) == 0 {
				delete(t.listeners, ev)
			}
		}
	}
}

// await blocks a request until its bell rings (true) or it is time for a sign of life.
func (t *term) await(ctx context.Context, b bell, sign <-chan time.Time) (rung bool, err error) {
	select {
	case <-b:
		return true, nil
	case <-sign:
		return false, nil
	case <-t.over:
		return false, notLeading(t.replica.Group())
	case <-ctx.Done():
		return false, dc.Wrap(ctx.Err(), "", "")
	}
}
