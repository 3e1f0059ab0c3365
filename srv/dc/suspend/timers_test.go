package suspend

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestARemoteTimerIsPostponedByTheTimeSuspended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		timers, calls, total := New(), 0, time.Duration(0)
		timers.Add("lease", Remote{Every: time.Second, Postpone: func(_ context.Context, by time.Duration) error {
			if calls++; calls == 3 {
				return errors.New("no leader")
			}
			total += by
			return nil
		}})
		time.Sleep(time.Minute)
		before := time.Now()
		timers.Suspend(true)
		timers.Suspend(true)
		time.Sleep(9500 * time.Millisecond)
		timers.Suspend(false)
		time.Sleep(time.Minute)
		timers.Close()
		timers.Suspend(true)
		if total != 10*time.Second {
			t.Errorf("postponed by %s, want 10s", total)
		}
		if !timers.SuspendedSince(before) || timers.SuspendedSince(time.Now()) {
			t.Error("SuspendedSince does not tell the past suspension from the present")
		}
	})
}
