// Package chans has the uses of channels that many packages share: a wake-up that never blocks, a test whether a
// channel is closed, and a wait for a call that no context can end.
package chans

import (
	"context"
	"time"
)

// Wake wakes the receiver of c without blocking. With a buffer of one, wake-ups that arrive meanwhile count as one.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Closed tells whether c is closed. Nothing may be sent on c.
func Closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Await runs fn and returns its error. If fn has not returned within grace after ctx has ended, Await returns abandoned
// and ctx's error, and fn runs on: the caller must know what ends it, such as the exit of the process.
func Await(ctx context.Context, grace time.Duration, fn func() error) (abandoned bool, err error) {
	done := make(chan error, 1)
	go func() { done <- fn() }()
	select {
	case err := <-done:
		return false, err
	case <-ctx.Done():
	}
	if grace <= 0 {
		return true, ctx.Err()
	}
	select {
	case err := <-done:
		return false, err
	case <-time.After(grace):
		return true, ctx.Err()
	}
}
