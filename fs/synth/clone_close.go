package synth

import (
	"cmp"
	"context"
	"os"
	"time"

	"missingos/srv/dc"
)

// refuseTooLargeLocked drops the request. If that was coming in parts, its rest must not be taken for the next one.
func (h *cloneHandle) refuseTooLargeLocked(ctx context.Context, writeBytes int) error {
	err := dc.Errorf(dc.TooLarge, "write", PathOf(ctx, h.f.key),
		"the request exceeds the limit of %d bytes%s", h.maxBytes, h.advice)
	if len(h.request) > 0 || writeBytes%(4*dc.KiB) == 0 || writeBytes > dc.MiB-os.Getpagesize() {
		h.broken = err
	}
	h.request, h.dirty, h.refused = nil, false, true
	return err
}

// Flush validates what has been written, and commits it if this is the last close.
func (h *cloneHandle) Flush(ctx context.Context) error {
	if h.writing.Store(false); h.writers != nil {
		h.writers.noteClose(ctx)
	}
	if err := h.lock(ctx); err != nil {
		return err
	}
	defer h.unlock()
	h.mu.Lock()
	dirty, request := h.dirty, h.request
	h.mu.Unlock()
	if !dirty {
		return nil
	}
	err := h.validate(ctx, request)
	if err == nil && h.writers != nil && h.writers.IsLast(ctx, h.closes) {
		return h.commitUnread(ctx)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.refused = err != nil
	if err == nil && h.settled == nil {
		h.settled = make(chan struct{})
	}
	return err
}

// validate also refuses the request of a writer that was killed. The caller holds the turn.
func (h *cloneHandle) validate(ctx context.Context, request []byte) (err error) {
	if h.f.s.Validate != nil {
		err = h.f.s.Validate(ctx, request)
	}
	if h.writers != nil && h.writers.Closed(ctx) {
		h.writers.End()
		err = cmp.Or(err, errWriterKilled(PathOf(ctx, h.f.key)))
		h.mu.Lock()
		defer h.mu.Unlock()
		h.request, h.dirty, h.broken = nil, false, err
	}
	return err
}

// commitUnread commits for the opener, within the deadline of call, and drops the answer.
func (h *cloneHandle) commitUnread(call context.Context) error {
	deadline, _ := call.Deadline()
	ctx, cancel := context.WithDeadline(h.opener, cmp.Or(deadline, time.Now().Add(dc.OpTimeout)))
	defer cancel()
	if p, _ := dc.PrincipalOf(ctx); p.Via != nil && p.Via.Login != 0 { // it may have ended since the write
		if err := Authorize(ctx, dc.VerbUse, h.f.key); err != nil {
			return dc.Wrap(err, "commit", PathOf(ctx, h.f.key))
		}
	}
	src, err := h.commit(ctx)
	if err != nil {
		return dc.Wrap(err, "commit", PathOf(ctx, h.f.key))
	}
	src.Close()
	return nil
}

// Settling implements [Settler]: closed once the request that a flush has validated is committed.
func (h *cloneHandle) Settling() <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.settled
}

// Release commits a request whose last close was taken for another, and ends the answer.
func (h *cloneHandle) Release() {
	h.mu.Lock()
	answer, pending := h.answer, h.dirty && !h.refused && !h.writing.Load()
	h.mu.Unlock()
	if answer != nil {
		answer.close()
	}
	if pending {
		Report(h.opener, h.commitUnread(h.opener))
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.settled != nil {
		close(h.settled)
		h.settled = nil
	}
}
