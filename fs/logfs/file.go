package logfs

import (
	"context"
	"encoding/json"
	"sync"
	"sync/atomic"
	"syscall"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/logs/service"
)

// A file is all, job/JOB or node/NODE. Each look-up makes another, with an inode of its own in the kernel, so that
// every open file has its own content and size.
type file struct {
	s         *service.Service
	key       string
	node, job string

	view   atomic.Pointer[service.View] // once it has been opened for reading
	opened atomic.Bool
}

var (
	_ synth.File     = (*file)(nil)
	_ synth.Stater   = (*file)(nil)
	_ synth.Parallel = (*file)(nil)
)

func (f *file) Key() string    { return f.key }
func (f *file) Parallel() bool { return true }

// Attr has no size. The kernel asks Stat before it shows one.
func (f *file) Attr(context.Context) (synth.Attr, error) {
	if f.key == allKey {
		return synth.Attr{Mode: 0o666}, nil
	}
	return synth.Attr{Mode: 0o444}, nil
}

func (f *file) Stat(ctx context.Context) (a synth.Attr, err error) {
	a, _ = f.Attr(ctx)
	if v := f.view.Load(); v != nil {
		a.Size, a.ModTime, err = v.Grow(ctx)
	} else if !f.opened.Load() {
		a.Size = f.s.Estimate(ctx, f.node, f.job)
	}
	return a, err
}

func (f *file) Open(ctx context.Context, flags uint32) (_ synth.Handle, err error) {
	saved, _, err := synth.Resumed[savedHandle](ctx)
	if err != nil {
		return nil, err
	}
	h := &handle{closes: synth.NewCloseTracker(ctx, f.key)}
	if writes(flags) {
		if f.key != allKey {
			return nil, errReadOnly(ctx, f.key)
		}
		if h.writer, err = f.s.NewWriter(ctx); err != nil {
			return nil, err
		}
		h.writer.Continue(saved.Unfinished)
	}
	if f.opened.Store(true); flags&syscall.O_ACCMODE == syscall.O_WRONLY {
		return h, nil
	}
	v := f.view.Load()
	if saved.Reader != nil {
		if v, h.reader, err = f.s.ResumeReader(ctx, f.node, f.job, *saved.Reader); err != nil {
			return nil, err
		}
		f.view.CompareAndSwap(nil, v)
		return h, nil
	}
	if v == nil || !v.Serves(ctx) { // another user gets here through /proc/PID/fd
		if v, err = f.s.NewView(ctx, f.node, f.job); err != nil {
			return nil, err
		}
		f.view.CompareAndSwap(nil, v)
	}
	if h.reader, err = v.NewReader(); err != nil {
		return nil, err
	}
	return h, nil
}

func writes(flags uint32) bool { return flags&syscall.O_ACCMODE != syscall.O_RDONLY }

func errReadOnly(ctx context.Context, key string) error {
	return dc.Errorf(dc.Denied, "open", synth.PathOf(ctx, key), "this file can only be read; append to log/all")
}

// A handle has what its mode of opening needs. The kernel refuses the other calls.
type handle struct {
	reader *service.Reader
	writer *service.Writer

	mu     sync.Mutex
	closes synth.CloseTracker
}

func (h *handle) Read(ctx context.Context, dst []byte, off int64) (int, error) {
	if h.reader == nil {
		return 0, dc.BadHandle
	}
	return h.reader.ReadAt(ctx, dst, off)
}

// Write appends, whatever the offset is.
func (h *handle) Write(ctx context.Context, data []byte, off int64) (int, error) {
	if h.writer == nil {
		return 0, dc.BadHandle
	}
	if err := h.writer.Write(ctx, data); err != nil {
		return 0, dc.Wrap(err, "write", synth.PathOf(ctx, allKey))
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closes.Wrote(ctx, off+int64(len(data)))
	return len(data), nil
}

// Flush ends an unfinished line at the last close.
func (h *handle) Flush(ctx context.Context) error {
	h.mu.Lock()
	closes := h.closes
	h.mu.Unlock()
	if h.writer == nil || h.writer.Idle() || !closes.IsLast(ctx) {
		return nil
	}
	return h.Close(ctx)
}

// Close implements synth.Closer.
func (h *handle) Close(ctx context.Context) error {
	if h.writer == nil {
		return nil
	}
	return dc.Wrap(h.writer.Flush(ctx), "close", synth.PathOf(ctx, allKey))
}

func (h *handle) Sync(ctx context.Context) error {
	if h.writer == nil {
		return nil
	}
	return dc.Wrap(h.writer.Sync(ctx), "fsync", synth.PathOf(ctx, allKey))
}

func (h *handle) Release() {
	if h.reader != nil {
		h.reader.Close()
	}
}

type savedHandle struct {
	Reader     *service.SavedReader `json:",omitempty"`
	Unfinished []byte               `json:",omitempty"`
}

func (h *handle) Suspend(context.Context) (json.RawMessage, error) {
	var saved savedHandle
	if h.reader != nil {
		saved.Reader = new(h.reader.Save())
		h.reader.Close()
		h.reader = nil
	}
	if h.writer != nil {
		saved.Unfinished = h.writer.Unfinished()
	}
	return handover.Marshal(saved)
}

func (h *handle) Reopenable() bool { return h.reader == nil && h.writer != nil && h.writer.Idle() }
