package driver

import (
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestAnEndedTaskKnowsItsProcessorTime(t *testing.T) {
	// It prints its own time, in ticks, once that is 20.
	const burn = `until read -ra s < /proc/self/stat; ((s[13] + s[14] >= 20)); do :; done; echo $((s[13] + s[14]))`
	ways(t, "bare plain sandbox", func(r *rig) {
		for range 3 { // the later ones may get the sandbox of the first
			p := r.run("", burn)
			r.wait(p)
			ticks, err := strconv.Atoi(strings.TrimSpace(output(p)))
			r.check(err)
			if used := time.Duration(ticks) * 10 * time.Millisecond; p.CPUTime() < used || p.CPUTime() > 2*used {
				r.Errorf("the task has used %v, and CPUTime is %v", used, p.CPUTime())
			}
		}
	})
}
