package slurm

import (
	"fmt"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// consumed makes a field that is empty unless the job has ended and its nodes have reported what it used.
func consumed(text func(work.BatchUsage) string) func(jobRow) string {
	return func(r jobRow) string {
		if !r.state.ended() || r.usage == (work.BatchUsage{}) {
			return ""
		}
		return text(r.usage)
	}
}

// ofStep leaves a field empty in the row of a job.
func ofStep(text func(jobRow) string) func(jobRow) string {
	return func(r jobRow) string {
		if !r.batch {
			return ""
		}
		return text(r)
	}
}

func userCPU(u work.BatchUsage) string    { return cpuClock(u.UserMicros) }
func systemCPU(u work.BatchUsage) string  { return cpuClock(u.SystemMicros) }
func totalCPU(u work.BatchUsage) string   { return cpuClock(u.UserMicros + u.SystemMicros) }
func averageCPU(u work.BatchUsage) string { return longClock((u.UserMicros + u.SystemMicros) / 1e6) }
func maxRSS(u work.BatchUsage) string     { return fmt.Sprint(u.MaxRSSBytes/dc.KiB, "K") }

// cpuClock writes MM:SS.mmm, or like longClock for whole seconds and from an hour on.
func cpuClock(micros int64) string {
	seconds, ms := micros/1e6, micros/1000%1000
	if seconds >= 3600 || ms == 0 {
		return longClock(seconds)
	}
	return fmt.Sprintf("%02d:%02d.%03d", seconds/60, seconds%60, ms)
}
