package topicfs

import (
	"bytes"
	"context"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

// pageBytes divides the buffer sizes of stdio, cat and cp: a write of whole pages is a part of something longer.
const pageBytes = 4096

// A lineRule says what ends a line that has no newline yet. The last close always does.
type lineRule int

const (
	endsWithWrite lineRule = iota // each write is a message
	endsWithPause                 // a pause of dc.TopicLinePause; the write, until the descriptor has had a newline
	endsWithClose                 // nothing else: `unterminated hold`, and frames that begin with their length
)

// logRule is the rule of a log with these settings.
func logRule(f message.Framing, hold bool) lineRule {
	if hold || f == message.Length {
		return endsWithClose
	}
	return endsWithPause
}

// ruleAfter is the rule for the unfinished line of a write of so many bytes.
func (w *frameWriter) ruleAfter(size, kernelPageBytes int) lineRule {
	// This is the least that the kernel sends of a write which it splits. It sends as many pages of the writer's memory
	// as make 1 MiB, and the first of them need not be full.
	kernelCutBytes := dc.MiB - kernelPageBytes + 1
	switch {
	case (w.short+size)%pageBytes == 0: // a slow program may take any time to fill its buffer again
		return endsWithClose
	case w.rule == endsWithPause && !w.sawNewline && size < kernelCutBytes:
		return endsWithWrite
	case w.rule == endsWithWrite && size >= kernelCutBytes:
		return endsWithClose
	}
	return w.rule
}

// noteCut looks for a sign that the writer cuts its lines: a write that goes on with an unfinished one, or a newline
// that comes by itself. A newline before a message is none, since some writers separate their messages in that way.
func (w *frameWriter) noteCut(data []byte) {
	alone := string(data) == "\n" && (len(w.tail) > 0 || w.endedEarly)
	late := !w.due.IsZero() && time.Now().After(w.due) // it may as well be the next message
	w.cutsLines = w.cutsLines || alone || len(w.tail) > 0 && !late && !bytes.HasPrefix(data, []byte("\n"))
}

// awaitPause has the tail committed if nothing is written for dc.TopicLinePause.
func (w *frameWriter) awaitPause() {
	w.due = time.Now().Add(dc.TopicLinePause)
	restart(&w.pause, dc.TopicLinePause, w.paused)
}

func (w *frameWriter) paused() {
	w.inBackground(func(ctx context.Context) error {
		if w.due.IsZero() || time.Now().Before(w.due) { // a write or the close came first
			return nil
		}
		if len(w.pieces) == 0 && (w.cutsLines || bytes.HasSuffix(w.tail, []byte(" "))) { // more is to come
			return nil
		}
		if synth.Stopping(ctx) { // the writer has not paused, but waits for the next daemon
			return nil
		}
		w.failed = w.commitTail(ctx)
		return w.failed
	})
}

// inBackground runs fn in its turn when no system call waits for it, and records its error in /dc/.dc/errors.
func (w *frameWriter) inBackground(fn func(context.Context) error) {
	_ = w.turn.take(w.opened) // fails only when ctx ends
	defer w.turn.give()
	ctx, cancel := context.WithTimeout(dc.WithFence(w.opened, w.fence), dc.OpTimeout)
	defer cancel()
	synth.Report(ctx, fn(ctx))
}

// commitTail ends the unfinished line. It is tried once: after dc.Unavailable a second try could publish it twice.
func (w *frameWriter) commitTail(ctx context.Context) error {
	tail := w.tail
	if len(w.pieces) > 0 {
		tail, w.pieces = w.pieces, nil
	}
	w.due = time.Time{}
	switch {
	case len(tail) == 0 || w.refused:
		return nil
	case w.framing == message.Length: // kept, in case a process that the tracker cannot see writes the rest
		w.refused = true
		return invalid("closed %d bytes into a message, which is not published before its rest is written", len(tail))
	}
	w.tail = nil
	if _, err := w.commitFrames(ctx, tail, true); err != nil {
		return dc.Errorf(dc.KindOf(err), "", "", "the last line of an earlier write (%d bytes, no newline): %w",
			len(tail), err)
	}
	return nil
}

// takeFailure returns, once, the error of a line that was committed after a pause.
func (w *frameWriter) takeFailure() error {
	err := w.failed
	w.failed = nil
	return err
}

// Sync commits a line that waits for a pause. One that waits for its newline or the close goes on waiting.
func (w *frameWriter) Sync(ctx context.Context) error {
	if err := w.turn.take(ctx); err != nil {
		return err
	}
	defer w.turn.give()
	if w.due.IsZero() {
		return w.takeFailure()
	}
	return w.commitTail(ctx)
}

// Flush commits the unfinished line at the last close. The other closes neither end it nor use up its error.
func (w *frameWriter) Flush(ctx context.Context) error {
	if err := w.turn.take(ctx); err != nil {
		return err
	}
	defer w.turn.give()
	w.flushed, w.fence = true, dc.FenceOf(ctx)
	if w.failed == nil && (len(w.tail) == 0 || w.refused) || !w.closes.IsLast(ctx) {
		return nil
	}
	if err := w.takeFailure(); err != nil {
		return err
	}
	return w.commitTail(ctx)
}

// Release commits what a close has left that was not recognised as the last. Without a close since the last write the
// mount is being cut off: the line is a fragment, and its writer gets ENOTCONN.
func (w *frameWriter) Release() {
	w.inBackground(func(ctx context.Context) error {
		if w.due = (time.Time{}); w.pause != nil {
			w.pause.Stop()
		}
		if !w.flushed {
			return nil
		}
		return w.commitTail(ctx)
	})
}
