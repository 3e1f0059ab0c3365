package tracefs

import (
	"bytes"
	"context"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/trace"
)

const liveKey = key + "/live"

// liveFile is a clone file that starts its answer in the write that ends the filter's line. With synth.Clone, which
// starts at the first read, a script would miss what it does between the two.
type liveFile struct {
	s     *trace.Service
	mount string
}

func (f *liveFile) Key() string    { return liveKey }
func (f *liveFile) Question() bool { return true }

// Unlisted implements synth.Unlister: a read starts a trace.
func (f *liveFile) Unlisted(context.Context) bool { return true }

func (f *liveFile) Attr(context.Context) (synth.Attr, error) { return synth.Attr{Mode: 0o666}, nil }

func (f *liveFile) Open(context.Context, uint32) (synth.Handle, error) {
	return &liveHandle{f: f, turn: make(chan struct{}, 1)}, nil
}

type liveHandle struct {
	f *liveFile

	turn    chan struct{} // holds a token while somebody uses the fields below
	request []byte
	stream  synth.Handle // nil until it has started
	refused error        // of the last request; reads repeat it instead of showing everything
	read    bool         // the next write begins a new request
	readers int          // calls of stream.Read under way
}

func (h *liveHandle) Stream() bool  { return true }
func (h *liveHandle) Conversation() {}

func (h *liveHandle) lock(ctx context.Context) error {
	select {
	case h.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (h *liveHandle) unlock() { <-h.turn }

func (h *liveHandle) Write(ctx context.Context, data []byte, _ int64) (int, error) {
	if err := h.lock(ctx); err != nil {
		return 0, err
	}
	defer h.unlock()
	if h.readers > 0 {
		return 0, dc.Errorf(dc.Busy, "write", liveKey, "the answer to the last filter is still being read")
	}
	h.Release()
	if h.read || h.refused != nil {
		h.request, h.read, h.refused = nil, false, nil
	}
	h.request = append(h.request, data...)
	if bytes.HasSuffix(h.request, []byte("\n")) || len(h.request) > trace.MaxFilterBytes {
		if h.refused = h.start(ctx); h.refused != nil {
			return 0, h.refused
		}
	}
	return len(data), nil
}

func (h *liveHandle) start(ctx context.Context) (err error) {
	open := func(ctx context.Context, _ uint32) (synth.Source, error) {
		f, err := trace.ParseFilter(h.request, h.f.mount)
		if err != nil {
			return nil, err
		}
		return h.f.s.Live(ctx, f)
	}
	h.stream, err = synth.Stream(liveKey, synth.StreamSpec{Open: open}).Open(ctx, 0)
	return dc.Wrap(err, "", liveKey)
}

func (h *liveHandle) Read(ctx context.Context, dst []byte, off int64) (int, error) {
	if err := h.lock(ctx); err != nil {
		return 0, err
	}
	err := h.refused
	if err == nil && h.stream == nil {
		err = h.start(ctx)
	}
	if err != nil {
		h.unlock()
		return 0, err
	}
	stream := h.stream.(synth.Reader)
	h.read = true
	h.readers++
	h.unlock()
	defer func() {
		h.turn <- struct{}{}
		h.readers--
		h.unlock()
	}()
	return stream.Read(ctx, dst, off)
}

// AwaitData implements synth.Pollable. A write after it continues the filter, and starts the trace again.
func (h *liveHandle) AwaitData(ctx context.Context, onlyLooks bool) bool {
	h.turn <- struct{}{} // no read or write is under way
	defer h.unlock()
	if h.refused != nil {
		return true
	}
	if h.stream == nil && (ctx.Err() != nil || h.start(ctx) != nil) {
		return ctx.Err() == nil
	}
	return h.stream.(synth.Pollable).AwaitData(ctx, onlyLooks)
}

func (h *liveHandle) Release() {
	if h.stream != nil {
		h.stream.Release()
		h.stream = nil
	}
}
