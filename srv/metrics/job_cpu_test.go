package metrics

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestJobCPUCountsShortRunsAndOnlyThePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, n := newService(t, Settings{BlockSpan: time.Hour}) // the compressor of blocks serves only one bubble
		n.run(usingCPU("long", 0, 100))
		run(t, s)
		for fence := range uint64(3) {
			s.TaskEnded(Task{Job: "short", Fence: fence}, 2*time.Second)
			pass(10 * time.Minute)
		}
		for period, want := range map[time.Duration][2]time.Duration{
			time.Hour: {30 * time.Minute, 6 * time.Second}, 18 * time.Minute: {18 * time.Minute, 2 * time.Second},
		} {
			if used, err := s.JobCPU(t.Context(), period); [2]time.Duration{used["long"], used["short"]} != want {
				t.Errorf("in %v: got %v (%v), want %v", period, used, err, want)
			}
		}
	})
}
