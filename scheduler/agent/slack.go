package agent

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
)

// A task's estimate begins at what it has reserved, rises at once to what it uses and a margin, and sinks slowly (as in Borg, EuroSys 2015, 5.5).
const (
	measureEvery = time.Second
	margin       = 1.25
	decay        = 0.95 // a measurement: halved in 14 s
	slackSteps   = 16   // in which it is told, so that it does not change with every heartbeat
)

// measure keeps the task's slack: what it has reserved beyond its estimate.
func (t *task) measure(ctx context.Context, need work.Amount) {
	estimate := [...]float64{work.CPU: 1, work.Memory: 1} // as fractions of need
	last, at := t.process.Usage(), time.Now()
	for retry.Sleep(ctx, measureEvery) {
		now := t.process.Usage()
		used := [...]int64{work.CPU: (now.CpuMicros - last.CpuMicros) / time.Since(at).Milliseconds(), work.Memory: now.MemoryBytes / dc.MiB}
		last, at = now, time.Now()
		var slack work.Amount
		for r := range estimate {
			estimate[r] = min(1, max(estimate[r]*decay, margin*float64(used[r])/float64(need[r])))
			slack[r] = need[r] * int64((1-estimate[r])*slackSteps) / slackSteps
		}
		t.mu.Lock()
		t.slack = slack
		t.mu.Unlock()
	}
}
