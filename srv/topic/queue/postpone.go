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
	held := slices.DeleteFunc(slices.Clone(q.timed.all), func(f ranked) bool {
		return !f.Phase.Held() || uint32(f.Token>>32) != holder
	})
	for _, f := range held {
		q.timed.remove(f.flight)
		q.timed.push(f.flight, max(f.rank+int64(by), int64(r.now.Sub(q.loaded)+MinPostponed)))
	}
}
