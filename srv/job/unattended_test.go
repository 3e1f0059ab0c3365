package job_test

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
	"missingos/srv/internal/unattendedtest"
	"missingos/srv/job"
	"missingos/srv/replica"
)

func TestOldJobsThatCannotBeRemovedAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := unattended.Track(slog.New(slog.DiscardHandler))
		var repaired atomic.Bool
		c := newClusterWith(t, 1, func(cfg *job.Config) {
			cfg.Log = log
			cfg.Discard = func(context.Context, uint64) error {
				if !repaired.Load() {
					return dc.Corrupt
				}
				return nil
			}
		}, func(*replica.Kind) {})
		c.submit("old env=LIVES=1s" + small)
		time.Sleep(time.Minute)
		unattendedtest.WantNone(t, log)
		c.keepFor(keep)
		c.age()
		time.Sleep(5 * time.Minute)
		unattendedtest.WantAlert(t, log, unattended.Jobs, "remove old jobs")
		repaired.Store(true)
		time.Sleep(2 * time.Minute)
		unattendedtest.WantNone(t, log)
	})
}

func TestSourcesThatCannotBeCheckedAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := unattended.Track(slog.New(slog.DiscardHandler))
		var broken atomic.Bool
		c := newClusterWith(t, 1, func(cfg *job.Config) {
			cfg.Log = log
			cfg.Files.Find = func(context.Context, string) (job.FoundSource, error) {
				if broken.Load() {
					return job.FoundSource{}, dc.Corrupt
				}
				return job.FoundSource{Ino: diskDir, Image: diskImage}, nil
			}
		}, func(*replica.Kind) {})
		c.run(ownerOfJobs, "db"+withDisk)
		broken.Store(true)
		time.Sleep(2 * time.Minute)
		unattendedtest.WantAlert(t, log, unattended.Jobs, "check the sources of volumes")
		broken.Store(false)
		time.Sleep(time.Minute)
		unattendedtest.WantNone(t, log)
	})
}
