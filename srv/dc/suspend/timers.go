package suspend

import (
	"context"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc/retry"
)

// MaxRemote is how many remote timers a task has. One more takes the place of another.
const MaxRemote = 1024

// Timers are the timers of one task. They are safe for concurrent use.
type Timers struct {
	// Holder marks what the task has leased. It is random, and not 0.
	Holder uint32
	// Waiting counts the task's threads that were interrupted without a signal, and go on waiting in a call to /dc.
	Waiting atomic.Int32

	running sync.WaitGroup

	mu      sync.Mutex
	stop    context.CancelFunc // not nil while suspended
	start   func(Remote)       // likewise
	resumed time.Time
	remote  map[string]Remote
	closed  bool
}

// A Remote is a timer on another node. It cannot be stopped, so it is postponed at intervals.
type Remote struct {
	Every    time.Duration
	Postpone func(ctx context.Context, by time.Duration) error
}

// New returns timers that run.
func New() *Timers { return &Timers{Holder: 1 + rand.Uint32N(math.MaxUint32)} }

// Add registers a remote timer, or replaces the one with that key.
func (t *Timers) Add(key string, r Remote) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.remote == nil {
		t.remote = map[string]Remote{}
	}
	switch _, known := t.remote[key]; {
	case known:
	case len(t.remote) == MaxRemote:
		for other := range t.remote {
			delete(t.remote, other)
			break
		}
	case t.start != nil:
		t.start(r)
	}
	t.remote[key] = r
}

// Suspend stops the timers, or lets them run again. It does not block.
func (t *Timers) Suspend(suspended bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case suspended && t.stop == nil && !t.closed:
		ctx, stop := context.WithCancel(context.Background())
		t.stop, t.start = stop, func(r Remote) { t.running.Go(func() { r.keep(ctx) }) }
		for _, r := range t.remote {
			t.start(r)
		}
	case !suspended && t.stop != nil:
		t.stop()
		t.stop, t.start, t.resumed = nil, nil, time.Now()
	}
}

// keep postpones the timer one interval in advance, until ctx ends. What a failed call has left out, the next adds.
func (r Remote) keep(ctx context.Context) {
	for covered := time.Now(); ctx.Err() == nil; {
		if next := time.Now().Add(r.Every); r.Postpone(ctx, next.Sub(covered)) == nil {
			covered = next
		}
		retry.Sleep(ctx, r.Every)
	}
}

// SuspendedSince tells whether the timers were suspended at any time from then until now. Nil Timers never are.
func (t *Timers) SuspendedSince(then time.Time) bool {
	if t == nil {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.stop != nil || t.resumed.After(then)
}

// Close lets the timers run for good, and waits for the calls that postpone them.
func (t *Timers) Close() {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()
	t.Suspend(false)
	t.running.Wait()
}
