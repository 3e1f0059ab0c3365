package node

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
)

func TestFirstProposalsShareOneRoundOfTheClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		c := &clock{wall: time.Now, passed: time.Now, log: slog.New(slog.DiscardHandler)}
		c.steady = func() time.Duration { return time.Since(start) }
		c.voters = func() []dc.NodeID { return []dc.NodeID{1, 2, 3} }
		c.ask = func(ctx context.Context, _ dc.NodeID) (time.Time, error) {
			<-ctx.Done()
			return time.Time{}, ctx.Err()
		}
		var proposals sync.WaitGroup
		for range 3 {
			proposals.Go(func() {
				c.ready(t.Context())
				if got := time.Since(start); got != clockAnswer {
					t.Errorf("ready after %v, want %v", got, clockAnswer)
				}
			})
		}
		proposals.Wait()
	})
}
