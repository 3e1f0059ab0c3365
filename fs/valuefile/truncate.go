package valuefile

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// truncateDelay is how long ftruncate(2) to 0 waits for a write, with which it is committed as one change. Readers
// wait meanwhile, so it must be less than dc.ReplacePause.
const truncateDelay = dc.ReplacePause / 3

// due says when a truncation to 0 that no write follows is committed.
type due uint8

const (
	never   due = iota
	atClose     // O_TRUNC: at the last close, unless the descriptor was used for a lock
	soon        // ftruncate(2): after truncateDelay, or when the descriptor is used for anything but a write
)

// Resize is ftruncate(2).
func (h *Handle) Resize(ctx context.Context, size int64) error {
	if size > 0 {
		h.followTruncations(ctx)
	}
	if err := h.lock(ctx); err != nil {
		return err
	}
	defer h.unlock()
	w := &h.writer
	w.resized, w.fence = true, dc.FenceOf(ctx)
	if size > 0 {
		if w.tooLarge != nil {
			return w.tooLarge
		}
		if err := h.mergeOverlap(ctx, true); err != nil {
			return err
		}
		return h.change(ctx, Change{How: client.KVResize, Offset: size}, w.truncated)
	}
	if w.wrote {
		h.letReadersGo(ctx)
	}
	was := w.base.Revision
	if err := h.refresh(ctx); err != nil {
		return err
	}
	w.made, w.tooLarge, w.untold = w.made && was == w.base.Revision, nil, nil
	if h.truncateLater(soon); w.due == never {
		return nil
	}
	if err := h.announce(ctx); err != nil {
		h.cancelTruncation()
		return err
	}
	later := context.WithoutCancel(ctx)
	w.timer = time.AfterFunc(truncateDelay, func() {
		ctx, cancel := context.WithTimeout(later, dc.OpTimeout)
		defer cancel()
		<-h.turn
		defer h.unlock()
		if err := h.truncateNow(ctx, soon); err != nil {
			w.untold = err
			synth.Report(ctx, err)
		}
	})
	return nil
}

// Sync is fsync(2). Writes are committed already, and are now safe from an undo too.
func (h *Handle) Sync(ctx context.Context) error {
	if err := h.lock(ctx); err != nil {
		return err
	}
	defer h.unlock()
	defer h.writer.keep()
	return h.truncateNow(ctx, soon)
}

// commitTruncation commits an ftruncate(2) that is waiting for a write.
func (h *Handle) commitTruncation(ctx context.Context) error {
	if h.emptied.Load() == 0 {
		return nil
	}
	if err := h.lock(ctx); err != nil {
		return err
	}
	defer h.unlock()
	return h.truncateNow(ctx, soon)
}

// BeforeLock notes that the descriptor is used for a lock, so that O_TRUNC alone leaves the value as it is. What was
// written is complete by now, and the next holder must not wait for it.
func (h *Handle) BeforeLock(ctx context.Context) error {
	if err := h.lock(ctx); err != nil {
		return err
	}
	defer h.unlock()
	if h.writer.due == soon { // an interrupted lock call is repeated, and would not know of the truncation any more
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), dc.OpTimeout)
		defer cancel()
	}
	err := h.truncateNow(ctx, soon)
	h.cancelTruncation()
	h.swapOverlap(nil)
	h.locked.Store(true)
	h.writer.keep()
	h.letReadersGo(ctx)
	return err
}

// Complete ends a replacement that was made under the lock of another file, which is about to be given up.
func (h *Handle) Complete(ctx context.Context) {
	select {
	case <-h.turn:
	default:
		return // it is being written
	}
	defer h.unlock()
	if w := &h.writer; w.wrote && !w.truncated {
		w.keep()
		h.letReadersGo(ctx)
	}
}

// Flush is told of every close(2). The kernel reports the last one only after it has returned, so if this may be the
// last and would empty the value, readers on all nodes are made to wait first.
func (h *Handle) Flush(ctx context.Context) error {
	h.used.Store(true)
	if err := h.lock(ctx); err != nil {
		return err
	}
	defer h.unlock()
	w := &h.writer
	if err := w.untold; err != nil {
		w.untold = nil
		return err
	}
	if w.due != atClose {
		return h.truncateNow(ctx, soon)
	}
	open := h.heldBy(h.opener) // as by a shell after dup2(2)
	if open && !h.hasTwin() {
		return nil
	}
	h.mu.Lock()
	if h.settled == nil {
		h.settled = make(chan struct{})
	}
	h.mu.Unlock()
	err := h.announce(ctx)
	if open {
		return err
	}
	if err == nil {
		err = h.checkOvertaken(ctx)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closedAt = time.Now()
	return err
}

// Close is the last close(2).
func (h *Handle) Close(ctx context.Context) error {
	if err := h.lock(ctx); err != nil {
		return err
	}
	defer h.unlock()
	var err error
	if h.writer.due != never {
		ctx = synth.AsOpener(ctx, h.who)
		err = h.truncateNow(ctx, h.writer.due)
	}
	if !h.locked.Load() { // a lock is given up only after this, and its next holder is waiting
		h.writer.replacement.EndLazily()
	}
	h.letReadersGo(ctx)
	return err
}

// hasTwin reports whether the file is open a second time in a way that /proc does not tell from this one.
func (h *Handle) hasTwin() bool {
	return slices.ContainsFunc(h.mount.handles(h.key), func(o *Handle) bool { return o != h && o.mode() == h.mode() })
}

// awaitEmptying lets the last closes of other descriptors empty the value first. They have returned, so a write that
// overtook one would keep what `: > log` has removed.
func (h *Handle) awaitEmptying(ctx context.Context) {
	for _, other := range h.mount.handles(h.key) {
		other.mu.Lock()
		settled, left := other.settled, synth.SettleWait-time.Since(other.closedAt)
		other.mu.Unlock()
		if other == h || settled == nil || left <= 0 {
			continue
		}
		select {
		case <-settled:
		case <-time.After(left):
			if other.lock(ctx) == nil { // wait for a commit that is under way
				other.unlock()
			}
		case <-ctx.Done():
		}
	}
}

// followTruncations commits the truncations of other descriptors before a write that would otherwise keep the old
// bytes. It leaves one that another process has just made, whose write is probably on its way, and those of a file that
// is locked, whose waiters have opened it with `9>`.
func (h *Handle) followTruncations(ctx context.Context) {
	others := h.mount.handles(h.key)
	replaces := h.emptied.Load() != 0 || h.flags&unix.O_TRUNC != 0 && !h.hasWritten.Load()
	if len(others) == 1 || replaces || slices.ContainsFunc(others, func(o *Handle) bool { return o.locked.Load() }) {
		return
	}
	for _, other := range others {
		if other.emptied.Load() == 0 {
			continue
		}
		caller := callerOf(ctx)
		precedes := time.Since(other.openedAt) > dc.MaxReplaceIdle || singleThreaded(caller) && other.heldBy(caller)
		if precedes && other.lock(ctx) == nil {
			if due := other.writer.due; due != never {
				other.writer.untold = other.truncateNow(synth.AsOpener(ctx, other.who), due)
			}
			other.unlock()
		}
	}
}

// announce makes readers wait for a truncation that is not committed yet.
func (h *Handle) announce(ctx context.Context) error {
	h.holdReaders()
	err := h.store.HoldReaders(ctx, h.writer.replacement, false)
	if dc.KindOf(err) == dc.Unsupported { // the leader runs release 0.11
		return nil
	}
	return err
}

// truncateLater makes the next write begin a new value, and says when the value is emptied if none comes.
func (h *Handle) truncateLater(when due) {
	w := &h.writer
	h.cancelTruncation()
	h.swapOverlap(&overlap{size: w.base.Size})
	if w.truncated = true; w.base.Size > 0 {
		w.due = when
		h.emptied.Store(uint64(w.base.Revision))
	}
}

// cancelTruncation leaves the value as it is if no write comes. One that does come still begins a new value.
func (h *Handle) cancelTruncation() {
	w := &h.writer
	if w.timer != nil {
		w.timer.Stop()
	}
	w.due, w.timer = never, nil
	h.emptied.Store(0)
	h.settle()
}

// truncateNow empties the value if that is due when, unless somebody else has written since the truncation.
func (h *Handle) truncateNow(ctx context.Context, when due) error {
	w := &h.writer
	if w.due != when {
		return nil
	}
	defer h.cancelTruncation()
	if when == soon {
		ctx = dc.WithFence(ctx, w.fence)
	}
	if err := h.mergeOverlap(ctx, when == soon); err != nil || w.due == never {
		return err
	}
	revision, err := h.store.Put(client.WithReplacement(ctx, w.replacement),
		Change{How: client.KVReplace, IfRevision: w.base.Revision, Strict: true})
	if overtaken(err) {
		return h.mergeEdits(ctx)
	}
	if err != nil {
		return dc.Wrap(err, "truncate", "")
	}
	if w.previous = nil; w.base.hasData() {
		w.previous = new(w.base)
	}
	w.base, w.made, w.whole, w.truncated = Version{Revision: revision}, false, true, false
	w.wrote, w.kept, w.idle, w.lastWrite = false, false, 0, time.Time{}
	h.noteWrite(Change{How: client.KVReplace}, revision)
	h.mu.Lock()
	h.overlap, h.loaded = &overlap{}, false
	h.mu.Unlock()
	return nil
}
