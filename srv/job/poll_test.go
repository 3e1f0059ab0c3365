package job_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"missingos/srv/dc"
	"missingos/srv/job"
	"missingos/srv/replica"
)

func TestASpecWithPollWaitsForTheUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var finalized atomic.Bool
		c := newClusterWith(t, 1, func(cfg *job.Config) {
			cfg.Formats = cfg.Formats.With(dc.Format016, func() error {
				if !finalized.Load() {
					return dc.Unsupported
				}
				return nil
			})
		}, func(*replica.Kind) {})
		const spec = "quick poll=false env=LIVES=1s" + small
		if err := c.submitScript(dc.Principal{UID: 1000}, spec); !errors.Is(err, dc.Unsupported) {
			t.Errorf("got %v, want the refusal of the gate", err)
		}
		finalized.Store(true)
		c.submit(spec)
	})
}
