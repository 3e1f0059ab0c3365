package queue

import (
	"slices"
	"time"
)

// MinPostponed is how long a postponed lease lasts at least, so that a late renewal loses no message.
const MinPostponed = 5 * time.Second

// postpone moves the end of all leases of a holder. Nothing is logged, since a new leader gives each lease its whole
// time again.
func (r *Round) postpone(holder uint32, by time.Duration) {
	q := r.q
	for _, f := range q.heldBy(holder) {
		q.timed.remove(f.flight)
		q.timed.push(f.flight, max(f.rank+int64(by), int64(r.now.Sub(q.loaded)+MinPostponed)))
	}
}

// outlast has the leases of a holder last at least so long from now, under any leader. It stops at as many as fit into
// the command.
func (r *Round) outlast(holder uint32, ms uint64) {
	for _, f := range r.q.heldBy(holder) {
		left := uint64(max(0, time.Duration(f.rank)-r.now.Sub(r.q.loaded)).Milliseconds())
		if min(left, f.HoldMs) < ms && len(r.q.changed) < 2*roundFlights {
			r.move(f.flight, f.Phase, max(left, ms))
		}
	}
}

func (q *Queue) heldBy(holder uint32) []ranked {
	return slices.DeleteFunc(slices.Clone(q.timed.all), func(f ranked) bool {
		return !f.Phase.Held() || uint32(f.Token>>32) != holder
	})
}
