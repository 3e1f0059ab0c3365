package shim

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTheTimeLimitStandsStillWhileSuspended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, l := time.Now(), timeLimit{left: 10 * time.Second}
		for _, suspended := range []bool{false, true, true, false, false} {
			l.suspend(suspended)
			time.Sleep(2 * time.Second)
		}
		if got := (<-l.C).Sub(began); got != 14*time.Second {
			t.Errorf("the limit came after %s, want 14s", got)
		}
	})
}
