package rate

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestABucketKeepsItsDebtAndLittleCredit(t *testing.T) {
	var b Bucket
	now := time.Unix(1000, 0)
	for _, step := range []struct {
		idle      time.Duration
		bytes     int64
		perSecond int64
		want      time.Duration
	}{
		{0, 1 << 40, 0, 0},
		{0, 500, 100, 4 * time.Second},
		{time.Second, 100, 100, 4 * time.Second},
		{time.Hour, 100, 100, 0},
		{0, 100, 50, 2 * time.Second},
	} {
		now = now.Add(step.idle)
		if b.Charge(now, step.bytes, step.perSecond, time.Second); b.Debt(now) != step.want {
			t.Errorf("after %+v the debt is %v", step, b.Debt(now))
		}
	}
}

func TestCallersShareALimiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, began := Limiter{PerSecond: 1000}, time.Now()
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				for range 1000 {
					if err := l.Wait(t.Context(), 1); err != nil {
						t.Error(err)
					}
				}
			})
		}
		wg.Wait()
		if took := time.Since(began); took < 4*time.Second-2*slack || took > 4*time.Second {
			t.Errorf("4000 bytes at 1000 a second took %v", took)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := l.Wait(ctx, 1<<20); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a wait beyond the deadline returned %v", err)
		}
	})
}
