package job_test

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/job"
	"missingos/srv/replica"
)

func TestTheImagesOfStepsAreKeptWhileTheirJobIsAlive(t *testing.T) {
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
		image := func(n int) string { return fmt.Sprintf("registry.invalid/app:1@sha256:%064d", n) }
		owner := c.as(login(1000))
		name, err := c.jobs.Submit(owner, "", fmt.Appendf(nil, "{command: [date], slurm: true, sbatch.name: fit, "+
			"sbatch.hold: true, env: {SLURM_DC_IMAGES: '%s NO-IMAGE'}}", image(0)))
		want(t, "the submission", err, "")
		pin := func(uid uint32, image string) error {
			line := &work.Control{Job: c.job(name).Id, Verb: work.Control_PIN_IMAGE, Image: image}
			return c.jobs.Control(c.as(login(uid)), line)
		}
		wantKept := func(images ...string) {
			t.Helper()
			uses, _, err := c.jobs.ImageUses(owner, 1)
			var got []string
			for _, u := range uses {
				got = append(got, u.Image)
			}
			if err != nil || !slices.Equal(got, images) {
				t.Errorf("got %q, %v; want %q", got, err, images)
			}
		}
		if err := pin(1000, image(1)); !errors.Is(err, dc.Unsupported) {
			t.Errorf("got %v, want the refusal of the gate", err)
		}
		wantKept(image(0))
		finalized.Store(true)
		want(t, "another user", pin(2000, image(1)), "user 1000")
		if err := pin(1000, "registry.invalid/app:1"); !errors.Is(err, dc.Invalid) {
			t.Errorf("without a digest: got %v", err)
		}
		want(t, "a pin", errors.Join(pin(1000, image(1)), pin(1000, image(1))), "")
		wantKept(image(0), image(1))
		for n := 2; n <= dc.MaxJobImages; n++ {
			want(t, "a further pin", pin(1000, image(n)), "")
		}
		if err := pin(1000, image(dc.MaxJobImages+1)); !errors.Is(err, dc.NoSpace) {
			t.Errorf("one too many: got %v", err)
		}
		want(t, "kill", c.control(login(1000), name, work.Control_KILL, 0), "")
		wantKept()
	})
}
