package chans

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestWakeAndClosedNeverBlock(t *testing.T) {
	c := make(chan struct{}, 1)
	Wake(c)
	Wake(c)
	if <-c; Closed(c) {
		t.Error("two wake-ups did not count as one, or an open channel is closed")
	}
	if close(c); !Closed(c) {
		t.Error("a closed channel is open")
	}
}

func TestACallIsAbandonedOnlyAfterItsGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			takes, grace time.Duration
			want         error
		}{
			{5, 0, io.EOF}, {15, 0, context.DeadlineExceeded}, {15, 10, io.EOF}, {25, 10, context.DeadlineExceeded},
		} {
			ctx, cancel := context.WithTimeout(t.Context(), 10)
			abandoned, err := Await(ctx, c.grace, func() error { time.Sleep(c.takes); return io.EOF })
			if cancel(); err != c.want || abandoned != (c.want != io.EOF) {
				t.Errorf("%+v: got %v, %v", c, abandoned, err)
			}
		}
		time.Sleep(time.Second) // for the abandoned calls
	})
}
