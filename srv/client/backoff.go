package client

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// maxSearchers is how many calls of one client look for a group's leader at a time. If thousands of calls each asked
// all replicas several times a second, that would take the processor time that the election needs.
const maxSearchers = 64

// After longOutage without a leader, calls pause for outageBackoff. Every node has a few calls waiting then, and the
// members that return would get tens of attempts a second from each. A search that nobody has made for staleSearch
// says nothing about the group.
const longOutage, outageBackoff, staleSearch = 10 * time.Second, time.Second, 5 * time.Second

// newBackoff returns the delays between attempts of one call.
func newBackoff() retry.Backoff {
	return retry.Backoff{First: firstBackoff, Max: maxBackoff, Jitter: retry.Around}
}

// search is the shared state of the calls that have found no leader of one group.
type search struct {
	slots chan struct{} // held by a call during its backoff
	found chan struct{} // closed when the group answers any call

	began, last time.Time // of the backoffs; guarded by the routes' mu
}

// backOff waits for b's next delay before another attempt on g. If maxSearchers calls are waiting so, it first waits
// for its turn or for the group to answer another call.
func (r *routes) backOff(ctx context.Context, g dc.GroupID, b *retry.Backoff) error {
	s, lasted := r.searchFor(g)
	d := b.Next()
	select {
	case s.slots <- struct{}{}:
	default:
		select {
		case s.slots <- struct{}{}:
			d = retry.Around(maxBackoff)
		case <-s.found:
			retry.Sleep(ctx, d)
			return ctx.Err()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	defer func() { <-s.slots }()
	if lasted > longOutage {
		select {
		case <-time.After(retry.Around(outageBackoff) - d):
		case <-s.found:
		case <-ctx.Done():
		}
	}
	retry.Sleep(ctx, d)
	return ctx.Err()
}

func (r *routes) searchFor(g dc.GroupID) (_ *search, lasted time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.searches[g]
	if s == nil {
		s = &search{slots: make(chan struct{}, maxSearchers), found: make(chan struct{})}
		r.searches[g] = s
	}
	now := time.Now()
	if now.Sub(s.last) > staleSearch {
		s.began = now
	}
	s.last = now
	return s, now.Sub(s.began)
}

// answered lets all calls that wait for g try again.
func (r *routes) answered(g dc.GroupID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.endSearchLocked(g)
}

func (r *routes) endSearchLocked(g dc.GroupID) {
	if s := r.searches[g]; s != nil {
		close(s.found)
		delete(r.searches, g)
	}
}
