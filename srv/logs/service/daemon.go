package service

import (
	"bytes"
	"context"
	"log/slog"
	"sync"
	"time"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
)

// maxQueuedBytes bounds the daemon's lines that wait for the disk.
const maxQueuedBytes = 1 << 20

// At the start, the daemon's lines wait up to clockWait for the cluster's time, if their keys need it.
const (
	clockWait  = 5 * time.Second
	clockPause = 10 * time.Millisecond
)

// Daemon queues the daemon's own log for a [Service], which may not exist yet. Logging never waits for the disk.
type Daemon struct {
	woken chan struct{}

	mu      sync.Mutex
	line    bytes.Buffer
	queued  store.Batch
	dropped uint64
}

// NewDaemon makes an empty queue.
func NewDaemon() *Daemon { return &Daemon{woken: make(chan struct{}, 1)} }

// Wrap returns a handler that passes records on to next, and queues them from the level info on. Debug records tell of
// single requests, so with them a reader of the log would keep it growing.
func (d *Daemon) Wrap(next slog.Handler) slog.Handler {
	return &daemonHandler{d, next, slog.NewTextHandler(&d.line, &slog.HandlerOptions{ReplaceAttr: onlyAttributes})}
}

// onlyAttributes leaves out a record's level, and its message, which has been emptied.
func onlyAttributes(groups []string, a slog.Attr) slog.Attr {
	_, isLevel := a.Value.Any().(slog.Level)
	if len(groups) == 0 && (isLevel || a.Key == slog.MessageKey && a.Value.String() == "") {
		return slog.Attr{}
	}
	return a
}

type daemonHandler struct {
	daemon *Daemon
	next   slog.Handler
	attrs  slog.Handler // writes only the attributes, to daemon.line
}

func (h *daemonHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo || h.next.Enabled(ctx, level)
}

func (h *daemonHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &daemonHandler{h.daemon, h.next.WithAttrs(attrs), h.attrs.WithAttrs(attrs)}
}

func (h *daemonHandler) WithGroup(name string) slog.Handler {
	return &daemonHandler{h.daemon, h.next.WithGroup(name), h.attrs.WithGroup(name)}
}

func (h *daemonHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelInfo {
		h.queue(ctx, r)
	}
	if !h.next.Enabled(ctx, r.Level) {
		return nil
	}
	return h.next.Handle(ctx, r)
}

func (h *daemonHandler) queue(ctx context.Context, r slog.Record) {
	d := h.daemon
	d.mu.Lock()
	defer d.mu.Unlock()
	defer chans.Wake(d.woken)
	if d.queued.Bytes() >= maxQueuedBytes {
		d.dropped++
		return
	}
	d.line.Reset()
	d.line.WriteString(r.Message + " ")
	r.Message, r.Time = "", time.Time{}
	_ = h.attrs.Handle(ctx, r) // a bytes.Buffer does not fail
	d.queued.Add(levelOf(r.Level), bytes.TrimRight(d.line.Bytes(), " \n"))
}

func levelOf(level slog.Level) logs.Level {
	switch {
	case level >= slog.LevelError:
		return logs.Error
	case level >= slog.LevelWarn:
		return logs.Warn
	}
	return logs.Info
}

func (s *Service) collectDaemon(d *Daemon) {
	for left := clockWait; left > 0 && s.store.Unsure() && retry.Sleep(s.held, clockPause); {
		left -= clockPause
	}
	for last := false; !last; {
		select {
		case <-d.woken:
		case <-s.held.Done():
			last = true
		}
		d.mu.Lock()
		batch, dropped := d.queued, d.dropped
		d.queued, d.dropped = store.Batch{}, 0
		d.mu.Unlock()
		batch.Origin = store.Origin{UID: s.uid, Source: store.DaemonSource}
		s.offer(&batch)
		s.lost(batch.Origin, dropped, "the daemon logged faster than its disk took the lines")
	}
}
