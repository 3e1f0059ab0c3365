package topicfs

import (
	"bytes"
	"context"
	"errors"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

const (
	pageBytes = 4096 // what a write that is a part of a longer one is a multiple of
	// commitBytes is more than one write(2) brings, and leaves room in a command.
	commitBytes = dc.MiB + 256*dc.KiB
)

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

// A frameWriter cuts what is written to an open file into frames and commits them; see the package's comment for a last line without its end.
type frameWriter struct {
	framing message.Framing
	most    int // frames of one commit
	commit  func(ctx context.Context, contents [][]byte) error

	turn    turn
	tail    []byte // the beginning of a frame whose rest is still to come
	short   int    // bytes that were taken of a write whose rest the writer is to send again
	refused bool   // the last write was: tail is not a whole line
}

func newFrameWriter(f message.Framing, most int, commit func(context.Context, [][]byte) error) *frameWriter {
	return &frameWriter{framing: f, most: most, commit: commit, turn: make(turn, 1)}
}

// Write is short if it took several commits and a later one was refused.
func (w *frameWriter) Write(ctx context.Context, data []byte, _ int64) (int, error) {
	if err := w.turn.take(ctx); err != nil {
		return 0, err
	}
	defer w.turn.give()
	all := data
	if len(w.tail) > 0 {
		all = append(w.tail, data...)
	}
	rest, err := w.commitFrames(ctx, all, w.framing != message.Length && (w.short+len(data))%pageBytes != 0)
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

// commitFrames gives what is not committed of data. With ends, that ends a line.
func (w *frameWriter) commitFrames(ctx context.Context, data []byte, ends bool) (rest []byte, err error) {
	for {
		var contents [][]byte
		taken := 0
		for len(contents) < w.most {
			content, size, err := w.framing.Cut(data[taken:])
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
		if err := w.commit(ctx, contents); err != nil {
			return data, err
		}
		data = data[taken:]
	}
}

// Flush commits what waits for the end of its line.
func (w *frameWriter) Flush(ctx context.Context) error {
	if err := w.turn.take(ctx); err != nil {
		return err
	}
	defer w.turn.give()
	switch {
	case len(w.tail) == 0 || w.refused:
		return nil
	case w.framing == message.Length: // kept: it may be a child that closes what it has inherited
		return invalid("closed %d bytes into a message, which is not published before its rest is written", len(w.tail))
	}
	_, err := w.commitFrames(ctx, w.tail, true)
	w.tail = nil
	return err
}

func (w *frameWriter) Release() {}
