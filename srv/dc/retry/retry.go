// Package retry has the waits between attempts: a sleep that a context ends, and a delay that grows.
//
// It does not run the attempts. Which errors are worth another one, and what to report in the end, differs from loop to
// loop, and reads best in the loop itself.
package retry

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"
)

// Sleep waits for d, or until ctx ends. It returns false if ctx has ended, even if d is zero or negative.
func Sleep(ctx context.Context, d time.Duration) bool {
	if d > 0 {
		timer := time.NewTimer(d)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// Around returns a random time from half of d to one and a half times d, so that callers do not stay in step.
func Around(d time.Duration) time.Duration { return d/2 + rand.N(max(d, 1)) }

// Below returns a random time from half of d to d. It is the jitter for a delay whose maximum is promised.
func Below(d time.Duration) time.Duration { return d/2 + rand.N(max(d/2, 1)) }

// A Backoff is a delay that grows from First to Max. A copy continues by itself. It is not safe for concurrent use.
type Backoff struct {
	First, Max time.Duration
	Factor     float64                           // by which the delay grows; 0 means 2
	Jitter     func(time.Duration) time.Duration // such as [Around]; nil means none

	last time.Duration
}

// Wait sleeps for the next delay. It returns false if ctx has ended.
func (b *Backoff) Wait(ctx context.Context) bool { return Sleep(ctx, b.Next()) }

// Next returns the next delay, with jitter.
func (b *Backoff) Next() time.Duration {
	b.last = b.After(b.last)
	if b.Jitter == nil {
		return b.last
	}
	return b.Jitter(b.last)
}

// Reset makes First the next delay.
func (b *Backoff) Reset() { b.last = 0 }

// After returns the delay that follows last, without jitter: First if last is zero. It is for callers that keep the
// delay themselves.
func (b Backoff) After(last time.Duration) time.Duration {
	grown := float64(last) * cmp.Or(b.Factor, 2)
	if grown >= float64(b.Max) {
		return b.Max
	}
	return min(max(time.Duration(grown), b.First), b.Max)
}
