package agent

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"time"

	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
)

// This file finds out from a job's log whether an earlier daemon's last append has happened
// (docs/design/jobs.md#the-log-of-a-job).

const (
	// recountEvery is how often a task begins to count its bytes in the log again, so that little has to be read.
	recountEvery = 10 * time.Second
	readTries    = 6
)

// A logReader is an Archive whose logs can be read, as *archive.Archive is.
type logReader interface {
	LogSpan(ctx context.Context, job uint64) (*work.Span, error)
	ReadLog(ctx context.Context, job uint64, p []byte, off int64) (int, error)
}

// logReader is nil while the node may go back to release 0.14, which would damage a longer record of progress.
func (a *Agent) logReader() logReader {
	if a.cfg.Formats.Check(dc.Format015) != nil {
		return nil
	}
	log, _ := a.cfg.Archive.(logReader)
	return log
}

func (t *task) linePrefix() []byte { return fmt.Appendf(nil, "%d| ", t.attempt.Task) }

// intendAppend records that size bytes are about to be appended, which take the streams to the offsets upTo.
func (t *task) intendAppend(ctx context.Context, size int, upTo [2]int64) (recorded bool) {
	log, state := t.agent.logReader(), t.progress.Log
	if log == nil {
		return false
	}
	if t.counted.IsZero() && t.attempt.Number == 1 && t.progress.Logged == [2]int64{} {
		t.counted = time.Now() // the log has none of its lines, and a short task is spared the question
	}
	if t.gap || time.Since(t.counted) > recountEvery {
		if span, err := log.LogSpan(ctx, t.attempt.Job); err == nil {
			state.From, state.Bytes, t.counted = span.End, 0, time.Now()
		}
	}
	state.Adding, state.UpTo = int64(size), upTo
	t.advance(func(p *driver.Progress) { p.Log = state })
	return true
}

// finishAppend moves on after an append that has happened or, with t.gap, may have.
func (t *task) finishAppend(upTo [2]int64) {
	t.advance(func(p *driver.Progress) {
		if p.Logged = upTo; p.Log.Adding > 0 {
			p.Log = driver.LogProgress{From: p.Log.From, Bytes: p.Log.Bytes + p.Log.Adding, Gap: t.gap}
		}
	})
}

// resumeLog comes before the first append. Lines are copied again only if the log shows that it lacks them.
func (t *task) resumeLog(ctx context.Context) {
	state := t.progress.Log
	if t.gap = state.Gap; state.Adding == 0 {
		return
	}
	found, err := t.countLogged(ctx, state.From)
	if err == nil && found == state.Bytes && retry.Sleep(ctx, dc.OpTimeout) { // the append may still be on its way
		found, err = t.countLogged(ctx, state.From)
	}
	if ctx.Err() != nil || err == nil && found == state.Bytes {
		return
	}
	if t.gap = err != nil || found != state.Bytes+state.Adding; t.gap {
		t.agent.cfg.Log.Warn("lines of a task may be missing from its job's log", "task", t.attempt.Name(), "err", err)
	}
	t.finishAppend(state.UpTo)
}

// countLogged returns the size of the task's lines in its job's log, from an offset on.
func (t *task) countLogged(ctx context.Context, from int64) (size int64, err error) {
	log, ok := t.agent.cfg.Archive.(logReader)
	job := t.process.Task()
	if !ok || job == nil {
		return 0, dc.Unsupported
	}
	// A worker may read only as the job.
	ctx = dc.WithPrincipal(ctx, dc.Principal{
		UID: job.Owner.GetUid(), GID: job.Owner.GetGid(), Groups: job.Owner.GetGroups(), Job: job.Job, Via: job.Via,
	})
	read := readerAt(func(p []byte, off int64) (int, error) {
		n, err := log.ReadLog(ctx, t.attempt.Job, p, off)
		if err == nil && n < len(p) {
			err = io.EOF
		}
		return n, err
	})
	for range readTries {
		size, err = sizeOfLines(io.NewSectionReader(read, from, math.MaxInt64-from), t.linePrefix())
		if !errors.Is(err, dc.Unavailable) || !retry.Sleep(ctx, gapPause) {
			break
		}
	}
	return size, err
}

type readerAt func(p []byte, off int64) (int, error)

func (r readerAt) ReadAt(p []byte, off int64) (int, error) { return r(p, off) }

func sizeOfLines(log io.Reader, prefix []byte) (size int64, _ error) {
	for lines := bufio.NewReaderSize(log, 2*logChunk); ; {
		line, err := lines.ReadSlice('\n')
		if bytes.HasPrefix(line, prefix) {
			size += int64(len(line))
		}
		if err == io.EOF {
			return size, nil
		} else if err != nil {
			return 0, err
		}
	}
}
