package topicfs

import (
	"bytes"
	"context"
	"errors"
	"os"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

// commitBytes is more than one write(2) brings, and leaves room in a command.
const commitBytes = dc.MiB + 256*dc.KiB

// A turn lets one call at a time use an open file; waiting for it ends with the call.
type turn chan struct{}

func (t turn) take(ctx context.Context) error {
	select {
	case t <- struct{}{}:
		return nil // without asking ctx, which would cost it a timer and a goroutine
	default:
	}
	select {
	case t <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (t turn) give() { <-t }

// A batcher commits frames, as many at a time as a command takes.
type batcher struct {
	framing message.Framing
	most    int // frames of one commit
	commit  func(ctx context.Context, contents [][]byte) error

	// askLimit, if it is set, is called before a frame is refused for its size. limitBytes is its last answer.
	askLimit   func(context.Context) (sizeBytes int, _ error)
	limitBytes int
}

// A frameWriter cuts what is written to an open file into frames and commits them. unfinished.go decides when a last
// line without a newline ends.
type frameWriter struct {
	batcher
	rule   lineRule
	hold   bool            // the topic says `unterminated hold`
	opened context.Context // the values of the open(2), for commits that no system call waits for

	startsLine func(ctx context.Context, data []byte) bool // see keepPiece

	turn       turn
	tail       []byte // the beginning of a frame whose rest is still to come
	pieces     []byte // tail with a newline between its writes, while each of those may be a message
	cutsLines  bool   // the writer has shown that it goes on with its lines, so no pause ends one
	short      int    // bytes that were taken of a write whose rest the writer is to send again
	refused    bool   // the last write was: tail is not a whole line
	sawNewline bool
	tookText   bool // although the topic's framing is length
	endedEarly bool // the last line was committed without its newline, which may still come
	flushed    bool // since the last write
	closes     synth.CloseTracker
	fence      dc.Fence    // of the last call
	pause      *time.Timer // nil until it is needed
	due        time.Time   // when the pause ends tail; zero: none does
	failed     error       // of a line that a pause has ended, until the writer is told
	split      splitWrite
}

var (
	_ synth.Writer  = (*frameWriter)(nil)
	_ synth.Flusher = (*frameWriter)(nil)
	_ synth.Syncer  = (*frameWriter)(nil)
)

// newFrameWriter makes one for the file with this key, which the caller of ctx is opening.
func newFrameWriter(
	ctx context.Context, key string, f message.Framing, most int, commit func(context.Context, [][]byte) error,
) *frameWriter {
	return &frameWriter{
		batcher: batcher{framing: f, most: most, commit: commit}, turn: make(turn, 1),
		opened: context.WithoutCancel(ctx), closes: synth.NewCloseTracker(ctx, key),
	}
}

// Write is short if it took several commits and a later one was refused.
func (w *frameWriter) Write(ctx context.Context, data []byte, off int64) (int, error) {
	if err := w.turn.take(ctx); err != nil {
		return 0, err
	}
	defer w.turn.give()
	if err := w.takeFailure(); err != nil {
		return 0, err
	}
	abandoned, err := w.split.check(data)
	if err != nil {
		return 0, err
	}
	if abandoned {
		w.tail, w.short = nil, 0
	}
	if w.framing == message.Length && len(w.tail) == 0 && isText(data) {
		if w.refused { // it may be the message whose length was refused
			return 0, invalid("the topic's framing is length, and the write before was refused; open the log again")
		}
		w.framing, w.rule, w.tookText = message.Line, logRule(message.Line, w.hold), true
	} else if w.tookText && len(w.tail) == 0 && len(data) > 0 && data[0] == 0 {
		w.framing, w.rule, w.endedEarly = message.Length, logRule(message.Length, w.hold), false
	}
	w.flushed, w.fence = false, dc.FenceOf(ctx)
	w.sawNewline = w.sawNewline || bytes.IndexByte(data, '\n') >= 0
	rule := w.ruleAfter(len(data), os.Getpagesize())
	if rule == endsWithWrite {
		if kept, err := w.keepPiece(ctx, data); err != nil {
			return 0, err
		} else if kept {
			w.closes.Wrote(ctx, off+int64(len(data)))
			return len(data), nil
		}
	} else if len(w.pieces) > 0 && !w.sawNewline {
		if err := w.commitTail(ctx); err != nil {
			return 0, err
		}
	}
	w.noteCut(data)
	w.due, w.pieces = time.Time{}, nil
	n, err := w.write(ctx, data, rule == endsWithWrite)
	w.split.note(data, err)
	if err == nil {
		w.closes.Wrote(ctx, off+int64(n))
	}
	if rule == endsWithPause && len(w.tail) > 0 && !w.refused {
		w.awaitPause()
	}
	return n, err
}

// isText tells that a write cannot begin with the length of a message, which has a zero byte in either byte order.
func isText(data []byte) bool { return len(data) > 0 && bytes.IndexByte(data, 0) < 0 }

// write commits the frames that data completes. With ends, its end is that of a line.
func (w *frameWriter) write(ctx context.Context, data []byte, ends bool) (int, error) {
	all := data
	if len(w.tail) > 0 {
		all = append(w.tail, data...)
	} else if w.endedEarly {
		all = bytes.TrimPrefix(data, []byte{'\n'}) // not an empty message
	}
	w.endedEarly = false
	if !ends && w.continuesLongLine(data) {
		w.tail, w.short, w.refused = all, 0, false
		return len(data), nil
	}
	rest, err := w.commitFrames(ctx, all, ends)
	written := len(data) - len(rest)
	switch w.refused = err != nil; {
	case err == nil && written < 0:
		w.tail = rest
	case err == nil:
		w.tail = bytes.Clone(rest)
	case written > 0 && !errors.Is(err, dc.Unavailable): // after which the writer must not send the rest again unawares
		w.tail, w.short = nil, w.short+written
		return written, nil
	case written > 0 || errors.Is(err, dc.Invalid) || errors.Is(err, dc.TooLarge):
		w.tail, w.short = nil, 0
	}
	if err != nil {
		return 0, err
	}
	w.short = 0
	return len(data), nil
}

// continuesLongLine spares each small write of a long line the search through all of it.
func (w *frameWriter) continuesLongLine(data []byte) bool {
	return w.framing != message.Length && len(w.tail) > dc.MaxValueBytes && bytes.IndexByte(data, '\n') < 0 &&
		len(w.tail)+len(data) <= w.framing.MaxContentBytes(w.limitBytes)
}

// commitFrames gives what is not committed of data. With ends, that ends a line.
func (w *frameWriter) commitFrames(ctx context.Context, data []byte, ends bool) (rest []byte, err error) {
	if rest, err = w.commitAll(ctx, data, ends); len(rest) < len(data) {
		w.endedEarly = ends && data[len(data)-len(rest)-1] != '\n'
	}
	return rest, err
}

// cut is [message.Framing.Cut] with the topic's limit.
func (b *batcher) cut(ctx context.Context, data []byte) (content []byte, size int, err error) {
	content, size, err = b.framing.CutUpTo(data, max(b.limitBytes, dc.MaxValueBytes))
	if err == nil || b.askLimit == nil {
		return content, size, err
	}
	if b.limitBytes, err = b.askLimit(ctx); err != nil {
		return nil, 0, err
	}
	return b.framing.CutUpTo(data, b.limitBytes)
}

func (b *batcher) commitAll(ctx context.Context, data []byte, ends bool) (rest []byte, err error) {
	for {
		var contents [][]byte
		taken := 0
		for len(contents) < b.most {
			content, size, err := b.cut(ctx, data[taken:])
			if err != nil {
				return data, err
			}
			if size == 0 && ends {
				content, size = data[taken:], len(data)-taken
			}
			if size == 0 || taken > 0 && taken+size > commitBytes {
				break
			}
			contents, taken = append(contents, content), taken+size
		}
		if taken == 0 {
			return data, nil
		}
		if err := b.commit(ctx, contents); err != nil {
			return data, err
		}
		data = data[taken:]
	}
}
