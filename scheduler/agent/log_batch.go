package agent

import (
	"context"
	"time"

	"missingos/srv/dc/retry"
)

// A logBatch is the lines of several tasks of a job, which one commit appends to its log.
type logBatch struct {
	lines []byte
	done  chan struct{}
	err   error // set before done is closed
}

// appendToLog returns when lines are in a job's log. While the node has more tasks to start, it waits a moment for
// their lines, as gather does for their outcomes.
func (a *Agent) appendToLog(ctx context.Context, job uint64, lines []byte) error {
	a.mu.Lock()
	b := a.logs[job]
	switch {
	case b != nil && len(b.lines)+len(lines) <= logChunk:
		b.lines = append(b.lines, lines...)
		a.mu.Unlock()
		<-b.done
		return b.err
	case b != nil || len(lines) > logChunk/2:
		a.mu.Unlock()
		return a.cfg.Archive.Log(ctx, job, lines)
	case a.logs == nil:
		a.logs = map[uint64]*logBatch{}
	}
	b = &logBatch{lines: lines, done: make(chan struct{})}
	a.logs[job] = b
	a.mu.Unlock()
	defer close(b.done)

	for began := time.Now(); a.queued.Load() > 0 && time.Since(began) < gatherFor && retry.Sleep(ctx, refill); {
	}
	a.mu.Lock()
	delete(a.logs, job)
	a.mu.Unlock()
	b.err = a.cfg.Archive.Log(ctx, job, b.lines)
	return b.err
}
