package consensus

import (
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// starvedRatio is how many times longer than they run the threads must wait for a processor before that excuses a
// stall. On a machine that is merely busy, a hung disk is thus found as soon as on an idle one.
const starvedRatio = 3

// processorUse is how long the threads of this process have run, and have waited for a processor, in sum.
type processorUse struct{ ran, waited time.Duration }

func (u processorUse) since(earlier processorUse) processorUse {
	return processorUse{u.ran - earlier.ran, u.waited - earlier.waited}
}

// readProcessorUse fails on a kernel without CONFIG_SCHED_INFO. It touches no disk. Source: the kernel's
// Documentation/scheduler/sched-stats.rst.
func readProcessorUse() (sum processorUse, ok bool) {
	threads, _ := filepath.Glob("/proc/self/task/*/schedstat")
	for _, thread := range threads {
		var u processorUse
		text, _ := os.ReadFile(thread) // the thread may have ended
		if _, err := fmt.Sscan(string(text), &u.ran, &u.waited); err == nil {
			sum = processorUse{sum.ran + u.ran, sum.waited + u.waited}
		}
	}
	return sum, sum.ran > 0
}

// withProcessor is the part of elapsed in which a write could have got on. The process was stopped for paused of that
// time, and its threads have had use. A thread that waits for a disk does not wait for a processor, so it excuses
// nothing. Since a process that runs at all gets some share, a hung disk is found in the end under any load.
func withProcessor(elapsed, paused time.Duration, use processorUse) time.Duration {
	var starved time.Duration
	if use.ran >= 0 && use.waited > starvedRatio*use.ran {
		denied := float64(use.waited) / float64(use.waited+use.ran)
		starved = min(use.waited, time.Duration(denied*float64(elapsed)))
	}
	return elapsed - max(paused, starved) // both may be the same time
}
