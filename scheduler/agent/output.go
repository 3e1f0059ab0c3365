package agent

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/work"
)

const (
	logChunk = 256 * dc.KiB    // appended at once; a longer line is broken
	gapPause = 5 * time.Second // after an append that has failed
	logPause = 100 * time.Millisecond
	// maxReportedBytes is the longest output that is stored with the report of its task's end. A file for it would cost
	// more than a short task does. The leader keeps these bytes in memory while the job is live.
	maxReportedBytes = dc.MaxReportedOutput
)

// copyOutput appends the task's lines to its job's log until it has ended. The task never waits for it: what is gone by the time is left out, and said so.
func (t *task) copyOutput(ctx context.Context) {
	p := t.process
	t.resumeLog(ctx)
	for ctx.Err() == nil {
		select {
		case <-p.Wrote():
		case <-p.Done():
		case <-ctx.Done():
		}
		for more := true; more && ctx.Err() == nil; {
			last, failed := chans.Closed(p.Done()), t.gap
			if more = t.copyLines(ctx, last); last && (!more || failed && t.gap) {
				return
			}
			pause := logPause
			if t.gap {
				pause = gapPause
			}
			select {
			case <-time.After(pause):
			case <-p.Done():
			case <-ctx.Done():
			}
		}
	}
}

// copyLines copies a chunk of each stream, and tells whether there was one. An append that has failed is not tried again: it may have happened.
func (t *task) copyLines(ctx context.Context, last bool) (some bool) {
	var lines []byte
	logged := t.progress.Logged
	for stream := range shim.Streams {
		lines, logged[stream] = t.appendLines(lines, stream, logged[stream], last)
	}
	if len(lines) == 0 && !t.gap {
		return false
	}
	if t.gap {
		lines = fmt.Appendf(nil, "%d| [lines may be missing from this log here; see the task's own output]\n%s", t.attempt.Task, lines)
	}
	// An agent that closes lets the append end, but not for so long that the lease does.
	patient, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(farewell/2, cancel) })()
	recorded := t.intendAppend(ctx, len(lines), logged)
	err := t.agent.appendToLog(patient, t.attempt.Job, lines)
	if err != nil && ctx.Err() != nil && recorded {
		return false // the next daemon finds out what has become of it
	}
	if t.gap = err != nil; t.gap {
		t.agent.cfg.Log.Warn("lines of a task are missing from its job's log", "task", t.attempt.Name(), "err", err)
	}
	t.finishAppend(logged)
	return true
}

func (t *task) appendLines(lines []byte, stream int, off int64, last bool) (_ []byte, next int64) {
	prefix, most := t.linePrefix(), len(lines)+logChunk
	text, start, end, _ := t.process.Output(stream, off, logChunk)
	if start > off {
		off, start = start+(end-start)/2, off // not the oldest, which is the next to go
		lines = fmt.Appendf(lines, "%s[%d bytes of %s came too fast for this log]\n", prefix, off-start, shim.Streams[stream])
		text, _, end, _ = t.process.Output(stream, off, logChunk)
	}
	if len(text) < logChunk && off+int64(len(text)) < end { // a segment ends there
		rest, _, _, _ := t.process.Output(stream, off+int64(len(text)), logChunk-len(text))
		text = append(text, rest...)
	}
	for line := range bytes.Lines(text) {
		body, whole := bytes.CutSuffix(line, []byte{'\n'})
		if len(lines) >= most || !whole && len(line) < logChunk && !(last && off+int64(len(line)) == end) {
			break
		}
		lines, off = append(append(append(lines, prefix...), body...), '\n'), off+int64(len(line))
	}
	return lines, off
}

// seal copies what is kept of an ended task's output to the archive. If that fails it gives nil, and the output stays on this node.
func (t *task) seal(ctx context.Context) *work.Sealed {
	if t.orders().disowned {
		return nil
	}
	t.agent.cfg.Archive.Forget(ctx, t.attempt)
	var spans [len(shim.Streams)]*work.Span
	for stream := range spans {
		_, off, end, err := t.process.Output(stream, 0, 0)
		if end > 0 {
			spans[stream] = &work.Span{Start: off, End: end}
		}
		if err == nil && off == 0 && end > 0 && end <= maxReportedBytes &&
			t.agent.cfg.Formats.Check(dc.Format013) == nil {
			if data, _, _, _ := t.process.Output(stream, 0, int(end)); int64(len(data)) == end {
				spans[stream].Data = data
				continue
			}
		}
		for err == nil && off < end {
			var data []byte
			if data, _, _, _ = t.process.Output(stream, off, dc.MaxBlockBytes); len(data) == 0 {
				return nil
			}
			err, off = t.agent.cfg.Archive.Seal(ctx, t.attempt, work.Look_At(stream), off, data), off+int64(len(data))
		}
		if err != nil {
			t.agent.cfg.Log.Warn("the output of a task stays on this node only", "task", t.attempt.Name(), "err", err)
			return nil
		}
	}
	if spans[0] != nil || spans[1] != nil {
		t.process.Sealed()
	}
	return &work.Sealed{Stdout: spans[0], Stderr: spans[1]}
}
