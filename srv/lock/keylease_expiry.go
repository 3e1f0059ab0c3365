package lock

import (
	"container/heap"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// keyLeases has the deadlines of the leases of key spaces during one term. It shares neither a mutex nor a goroutine
// with the sessions, so they never wait for it.
type keyLeases struct {
	woken chan struct{}

	mu         sync.Mutex
	started    bool                    // the term has its epoch, and all leases are loaded
	bySerial   map[uint64]*leaseExpiry // without those whose expiry is proposed, which are never renewed again
	queue      expiryQueue
	ending     map[int64]*leaseExpiry // by id, those whose expiry is proposed
	restsUntil time.Time              // zero unless rest is waiting for a deadline
}

type leaseExpiry struct {
	id       int64
	serial   uint64
	ttl      time.Duration
	deadline time.Time
	index    int // in the queue

	awaited bool                     // a request waits for its end, so it is first in the queue and never renewed again
	ended   chan struct{}            // closed when it is gone, or the term is over
	paths   atomic.Pointer[[]string] // of its keys, once it is overdue
}

func newKeyLeases() *keyLeases {
	return &keyLeases{
		woken: make(chan struct{}, 1), bySerial: map[uint64]*leaseExpiry{}, ending: map[int64]*leaseExpiry{},
	}
}

// observe reports whether an applied event is about a lease.
func (k *keyLeases) observe(ev any) bool {
	switch ev := ev.(type) {
	case lock.LeaseGranted:
		k.add(ev.Lease, 0)
	case lock.LeaseEnded:
		k.mu.Lock()
		defer k.mu.Unlock()
		if e := k.bySerial[ev.Serial]; e != nil {
			k.removeLocked(e)
			close(e.ended)
		}
	default:
		return false
	}
	return true
}

func (k *keyLeases) add(l *command.KeyLease, extra time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.bySerial[l.Serial] != nil {
		return
	}
	ttl := time.Duration(l.TtlSeconds) * time.Second
	e := &leaseExpiry{id: l.Id, serial: l.Serial, ttl: ttl, deadline: time.Now().Add(ttl + extra)}
	e.ended = make(chan struct{})
	k.bySerial[l.Serial] = e
	if heap.Push(&k.queue, e); e.index == 0 {
		chans.Wake(k.woken)
	}
}

func (k *keyLeases) removeLocked(e *leaseExpiry) {
	delete(k.bySerial, e.serial)
	heap.Remove(&k.queue, e.index)
}

// renew gives a lease its full time again. It fails while an expiry, of this term or an earlier one, may be applied.
func (k *keyLeases) renew(serial uint64) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	e := k.bySerial[serial]
	if e == nil || !k.started || k.hurryLocked(e) {
		return false
	}
	e.deadline = time.Now().Add(e.ttl)
	if heap.Fix(&k.queue, e.index); e.index == 0 {
		chans.Wake(k.woken) // without a new leader's grace, the deadline may be closer
	}
	return true
}

func (k *keyLeases) left(serial uint64) (_ time.Duration, known bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	e := k.bySerial[serial]
	if e == nil || k.hurryLocked(e) {
		return 0, false
	}
	return min(max(time.Until(e.deadline), 0), e.ttl), true
}

// due takes out a lease whose time is over. Otherwise it returns the next deadline, which is zero without leases.
func (k *keyLeases) due() (*leaseExpiry, time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.queue) == 0 {
		return nil, time.Time{}
	}
	e := k.queue[0]
	if e.deadline.After(time.Now()) {
		return nil, e.deadline
	}
	k.removeLocked(e)
	k.ending[e.id] = e
	return e, time.Time{}
}

// finish follows the expiry of a lease that due has returned.
func (k *keyLeases) finish(e *leaseExpiry) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.ending[e.id] == e {
		delete(k.ending, e.id)
	}
	close(e.ended)
}

// rest waits until next, for a closer deadline, or for the end of the term. A leader that wakes much too late was
// stopped and could not hear keep-alives, so it gives every lease its full time again.
func (k *keyLeases) rest(ctx context.Context, next time.Time) {
	k.mu.Lock()
	k.restsUntil = next
	k.mu.Unlock()
	var fire <-chan time.Time
	if !next.IsZero() {
		timer := time.NewTimer(time.Until(next))
		defer timer.Stop()
		fire = timer.C
	}
	select {
	case <-fire:
	case <-k.woken:
	case <-ctx.Done():
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	wasPaused := k.wasPausedLocked()
	if k.restsUntil = (time.Time{}); !wasPaused {
		return
	}
	now := time.Now()
	for _, e := range k.queue {
		if !e.awaited {
			e.deadline = now.Add(e.ttl)
			e.paths.Store(nil)
		}
	}
	heap.Init(&k.queue)
}

func (k *keyLeases) wasPausedLocked() bool {
	return !k.restsUntil.IsZero() && time.Since(k.restsUntil) > paused
}

// expireLeases runs from the take-over to the end of the term.
func (t *term) expireLeases(ctx context.Context, epoch uint64) {
	for !t.loadLeases() {
		if !retry.Sleep(ctx, retryAfter) {
			return
		}
	}
	var running sync.WaitGroup
	defer running.Wait()
	slots := make(chan struct{}, atOnce)
	for ctx.Err() == nil {
		slots <- struct{}{} // first, so that the lease that a request waits for can still be the next
		e, next := t.keyLeases.due()
		if e == nil {
			<-slots
			t.keyLeases.rest(ctx, next)
			continue
		}
		running.Go(func() {
			t.expireLease(ctx, &command.KeyLeaseRevoke{Id: e.id, Serial: e.serial, Epoch: epoch})
			t.keyLeases.finish(e)
			<-slots
		})
	}
}

// loadLeases gives every lease its full time. One that ends meanwhile may stay in the queue, and its expiry is refused.
func (t *term) loadLeases() bool {
	k := t.keyLeases
	err := t.replica.Local(func(rd storage.Reader) error {
		for l := range lock.Leases(rd) {
			k.add(l, grace)
		}
		return nil
	})
	if err != nil {
		replica.StartFailed(t.replica, err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.started = err == nil
	return k.started
}

// expireLease proposes an expiry until the lease is gone or the term is over.
func (t *term) expireLease(ctx context.Context, c *command.KeyLeaseRevoke) {
	for {
		attempt, cancel := context.WithTimeout(ctx, proposeTimeout)
		_, err := t.proposeLease(attempt, t.replica.NewID(), lock.Command(c), c.Id)
		cancel()
		if errors.Is(err, dc.KeyLeaseNotFound) {
			err = nil
		}
		t.reportWork(uint64(c.Id), "end expired leases", err)
		if err == nil || !retry.Sleep(ctx, retryAfter) {
			return
		}
	}
}

// An expiryQueue is a heap with the closest deadline first.
type expiryQueue []*leaseExpiry

func (q expiryQueue) Len() int           { return len(q) }
func (q expiryQueue) Less(i, j int) bool { return q[i].deadline.Before(q[j].deadline) }

func (q expiryQueue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].index, q[j].index = i, j
}

func (q *expiryQueue) Push(x any) {
	e := x.(*leaseExpiry)
	e.index = len(*q)
	*q = append(*q, e)
}

func (q *expiryQueue) Pop() any {
	last := len(*q) - 1
	e := (*q)[last]
	(*q)[last], *q = nil, (*q)[:last]
	return e
}
