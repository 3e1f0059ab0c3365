package valuefile

import (
	"context"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
)

// Saved is a [Handle] for the next daemon.
type Saved struct {
	Flags, Opener uint32
	OpenFor       time.Duration

	Holding, Used, Locked, HasWritten bool   `json:",omitempty"`
	Emptied                           uint64 `json:",omitempty"`
	Closing                           bool   `json:",omitempty"` // it seems to have had its last close

	Seen   []byte    `json:",omitempty"`
	Loaded bool      `json:",omitempty"`
	Stats  []Version `json:",omitempty"`

	Base     Version
	Previous *Version `json:",omitempty"`

	Made, Whole, Kept, Truncated, Wrote, Resized bool `json:",omitempty"`
	TruncateAtClose                              bool `json:",omitempty"`

	// Idle includes the time since the last write, if Writing. The restart does not count as a pause of the writer.
	Idle             time.Duration     `json:",omitempty"`
	Writing          bool              `json:",omitempty"`
	LastSize         int               `json:",omitempty"`
	TooLarge, Untold *synth.SavedError `json:",omitempty"`
}

// Save ends the handle in place of Release, for [Mount.Resume]. It commits an ftruncate(2) that waits for a write,
// because that call has returned, and readers on other nodes do not wait for as long as a restart takes.
func (h *Handle) Save(ctx context.Context) Saved {
	<-h.turn
	w := &h.writer
	if err := h.truncateNow(synth.AsOpener(ctx, h.who), soon); err != nil {
		w.untold = err
	}
	saved := Saved{
		Flags: h.flags, Opener: h.opener, OpenFor: time.Since(h.openedAt),
		Holding: h.holding.Load(), Used: h.used.Load(), Locked: h.locked.Load(), HasWritten: h.hasWritten.Load(),
		Emptied: h.emptied.Load(), Base: w.base, Previous: w.previous, TruncateAtClose: w.due == atClose,
		Made: w.made, Whole: w.whole, Kept: w.kept, Truncated: w.truncated, Wrote: w.wrote, Resized: w.resized,
		Idle: w.idle, LastSize: w.lastSize, TooLarge: synth.SaveError(w.tooLarge), Untold: synth.SaveError(w.untold),
	}
	if saved.Writing = !w.lastWrite.IsZero(); saved.Writing {
		saved.Idle += time.Since(w.lastWrite)
	}
	h.mu.Lock()
	saved.Loaded, saved.Stats, saved.Closing = h.loaded, h.stats, h.settled != nil
	if h.loaded {
		saved.Seen = h.seen
	}
	h.mu.Unlock()
	h.unlock()
	h.Release()
	return saved
}

// Resume continues a handle of the previous daemon. It asks the store nothing. ctx speaks for the opener.
func (m *Mount) Resume(ctx context.Context, key string, s Store, saved Saved) *Handle {
	h := m.newHandle(ctx, key, s, 0, Version{})
	h.flags, h.opener, h.openedAt = saved.Flags, saved.Opener, time.Now().Add(-saved.OpenFor)
	h.used.Store(saved.Used)
	h.locked.Store(saved.Locked)
	h.hasWritten.Store(saved.HasWritten)
	h.emptied.Store(saved.Emptied)
	h.seen, h.loaded, h.stats = saved.Seen, saved.Loaded, saved.Stats
	h.writer = writer{
		base: saved.Base, previous: saved.Previous, made: saved.Made, whole: saved.Whole, kept: saved.Kept,
		truncated: saved.Truncated, wrote: saved.Wrote, resized: saved.Resized, idle: saved.Idle,
		lastSize: saved.LastSize, tooLarge: saved.TooLarge.Restore(), untold: saved.Untold.Restore(),
	}
	if saved.Truncated && !saved.Locked {
		h.overlap = &overlap{size: saved.Base.Size}
	} else if saved.Whole && !saved.Truncated {
		h.overlap = &overlap{data: saved.Base.Data, size: saved.Base.Size}
	}
	if saved.TruncateAtClose {
		h.writer.due = atClose
	}
	if saved.Writing {
		h.writer.lastWrite = time.Now()
	}
	if saved.Holding {
		h.holdReaders()
	}
	if saved.Closing {
		h.settled, h.closedAt = make(chan struct{}), time.Now()
	}
	m.add(h)
	return h
}

// A SavedAttr is what fstat(2) shows of an open file that has been removed.
type SavedAttr struct {
	dc.Perm
	Size    int64
	ModTime time.Time
}
