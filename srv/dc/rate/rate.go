// Package rate limits bytes per second.
//
// A charge is never refused, whatever its size: it becomes a debt, which time pays off. golang.org/x/time/rate was
// rejected because it refuses a request that is larger than its burst, and blocks, batches and frames often are.
package rate

import (
	"context"
	"sync"
	"time"

	"missingos/srv/dc/retry"
)

// A Bucket is a token bucket, kept as the time at which its debt is paid. The zero value has no debt. It is for callers
// that have their own lock and decide themselves what to do about a debt; others use a [Limiter].
type Bucket struct{ paidAt time.Time }

// Charge adds the time that bytes take at perSecond, where zero or less is no limit. Of the time for which the bucket
// had no debt, at most credit counts against the charge.
func (b *Bucket) Charge(now time.Time, bytes, perSecond int64, credit time.Duration) {
	if perSecond <= 0 {
		return
	}
	if earliest := now.Add(-credit); b.paidAt.Before(earliest) {
		b.paidAt = earliest
	}
	b.paidAt = b.paidAt.Add(time.Duration(float64(bytes) / float64(perSecond) * float64(time.Second)))
}

// Debt returns how long it takes until all charges are paid.
func (b Bucket) Debt(now time.Time) time.Duration { return max(0, b.paidAt.Sub(now)) }

// slack is a Limiter's shortest sleep, and the most unused time that it makes up for later.
const slack = 20 * time.Millisecond

// A Limiter limits the bytes per second of all its callers together, and serves them in the order in which they ask.
type Limiter struct {
	PerSecond int64 // zero or less is no limit; it must not change after the first Wait

	mu     sync.Mutex
	bucket Bucket
}

// Wait blocks until bytes may pass. It returns ctx's error if ctx has ended.
func (l *Limiter) Wait(ctx context.Context, bytes int) error {
	if l.PerSecond <= 0 {
		return ctx.Err()
	}
	l.mu.Lock()
	now := time.Now()
	l.bucket.Charge(now, int64(bytes), l.PerSecond, slack)
	debt := l.bucket.Debt(now)
	l.mu.Unlock()
	if debt >= slack {
		retry.Sleep(ctx, debt)
	}
	return ctx.Err()
}
