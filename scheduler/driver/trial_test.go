package driver

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
)

func TestARuntimeThatFailsItsTrialTakesTheLabelOfImagesAway(t *testing.T) {
	ways(t, inImage, func(r *rig) {
		label := func() string { return r.Labels()[jobspec.ImagesLabel] }
		installed := r.runtime
		for _, broken := range []string{"/bin/false", "/bin/removed-runtime"} {
			r.runtime, r.trial.due, r.trial.passed = []string{broken}, time.Time{}, unix.Timespec{}
			r.until("without the label", func() bool { return label() == "false" })
			if why := r.WhyNoImages(r.Context()); !strings.Contains(why, filepath.Base(broken)+":") {
				r.Errorf("with %s: got %q", broken, why)
			}
			r.runtime = installed
			if why := r.WhyNoImages(r.Context()); why != "" || label() != "true" {
				_, err := r.tryRuntime()
				r.Fatalf("with %s: got %q and the label %s (%v)", installed[0], why, label(), err)
			}
		}
		if _, err := os.Stat(filepath.Join(r.cfg.Dir, trialDir)); err == nil {
			r.Error("the trial has left its directory")
		}
	})
}
