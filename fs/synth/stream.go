package synth

import (
	"context"
	"encoding/json"

	"missingos/srv/dc/handover"
)

// StreamSpec describes a [Stream] file.
type StreamSpec struct {
	Attr Attr // owner, times and permission bits (0: 0444)
	// Open starts a stream for one open file; flags are open(2)'s.
	Open func(ctx context.Context, flags uint32) (Source, error)
	// Repeatable says that opening the file again is as good while nothing has been read, and that the stream ends soon
	// once it has begun. It then outlives a restart without a [Position].
	Repeatable bool
	// Ends says that reading it changes nothing, and ends without waiting for an event. Only then is it listed.
	Ends bool
}

// Stream is a file that is read as it happens: a read blocks until there is something (O_NONBLOCK: EAGAIN), a signal interrupts
// it, and offsets mean nothing. Its size is 0, since nobody knows it.
func Stream(key string, s StreamSpec) File {
	if s.Attr.Mode == 0 {
		s.Attr.Mode = 0o444
	}
	s.Attr.IsDir, s.Attr.Size = false, 0
	return &streamFile{key: key, s: s}
}

type streamFile struct {
	key string
	s   StreamSpec
}

func (f *streamFile) Key() string                        { return f.key }
func (f *streamFile) Attr(context.Context) (Attr, error) { return f.s.Attr, nil }

func (f *streamFile) Open(ctx context.Context, flags uint32) (Handle, error) {
	open := func(ctx context.Context) (Source, error) { return f.s.Open(ctx, flags) }
	saved, resumed, err := Resumed[savedCursor](ctx)
	if err != nil {
		return nil, err
	}
	if resumed {
		c, err := saved.resume(ctx, open)
		return &streamFileHandle{streamHandle{c}, f.s.Repeatable}, err
	}
	src, err := open(ctx)
	if err != nil {
		return nil, err
	}
	return &streamFileHandle{streamHandle{newCursor(src)}, f.s.Repeatable}, nil
}

type streamFileHandle struct {
	streamHandle
	repeatable bool
}

func (h *streamFileHandle) Suspend(ctx context.Context) (json.RawMessage, error) {
	return handover.Marshal(h.c.suspend(ctx, h.repeatable))
}

// A StreamHandle is an open [Stream]. A handle that is also written to can embed one.
type StreamHandle interface {
	Handle
	Reader
	Streamer
}

// NewStreamHandle reads src, and closes it when it is released. It is a [Pollable], and does not
// outlive the daemon.
func NewStreamHandle(src Source) StreamHandle { return &streamHandle{newCursor(src)} }

type streamHandle struct{ c *cursor }

func (h *streamHandle) Read(ctx context.Context, dst []byte, _ int64) (int, error) {
	return h.c.read(ctx, dst)
}

func (h *streamHandle) AwaitData(ctx context.Context, _ bool) bool { return h.c.await(ctx) }

func (h *streamHandle) Stream() bool { return true }
func (h *streamHandle) Release()     { h.c.close() }
