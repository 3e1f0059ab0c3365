package synth

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

const (
	// MaxSeekBackBytes is how much of a listing is kept behind the reader.
	MaxSeekBackBytes = 1 << 20
	// fillWait is how long a read that has some lines waits for more. A few programs, such as tac(1), take a short read
	// for the end of the file, but a silent node must not hold back the others.
	fillWait = 500 * time.Millisecond
)

// Listing is a read-only file whose content is made while it is read, and ends. Unlike a [Stream] it has offsets,
// because head(1) and the shell's read seek back in regular files. The source must repeat its end or its error, and
// give no bytes with either.
func Listing(key string, start func(context.Context) Source) File {
	return &listingFile{key: key, start: start}
}

type listingFile struct {
	key   string
	start func(context.Context) Source
}

func (f *listingFile) Key() string                        { return f.key }
func (f *listingFile) Attr(context.Context) (Attr, error) { return Attr{Mode: 0o444}, nil }

func (f *listingFile) Open(ctx context.Context, flags uint32) (Handle, error) {
	if flags&unix.O_ACCMODE != unix.O_RDONLY {
		return nil, dc.Errorf(dc.Denied, "open", f.key, "the file is read-only")
	}
	opener, _ := dc.PrincipalOf(WithGroups(ctx))
	h := &listingHandle{listingFile: f, opener: opener, turn: make(chan struct{}, 1)}
	saved, _, err := Resumed[savedListing](ctx)
	if saved.Crashed {
		h.source = &rest{end: errCrashed("read", f.key)}
	} else if len(saved.Window) > 0 {
		h.source, h.window, h.base = &rest{end: cmp.Or(saved.Failed.Restore(), io.EOF)}, saved.Window, saved.Base
	}
	return h, err
}

type listingHandle struct {
	*listingFile
	opener dc.Principal

	turn   chan struct{} // holds a token during a read, and guards the rest
	source Source        // nil before the first read
	window []byte        // the latest part of the listing
	base   int64         // the offset of window
}

// Read starts a new listing at offset 0.
func (h *listingHandle) Read(ctx context.Context, dst []byte, off int64) (int, error) {
	select {
	case h.turn <- struct{}{}:
		defer func() { <-h.turn }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	if h.source == nil || off == 0 {
		h.stop()
		h.source, h.window, h.base = h.start(AsOpener(ctx, h.opener)), nil, 0
	}
	if off < h.base {
		return 0, dc.Errorf(dc.Invalid, "read", h.key,
			"a reader can seek to the start, or back by up to %d bytes (MaxSeekBackBytes)", MaxSeekBackBytes)
	}
	if err := h.fill(ctx, off, off+1); errors.Is(err, io.EOF) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	briefly, cancel := context.WithTimeout(ctx, fillWait)
	defer cancel()
	_ = h.fill(briefly, off, off+int64(len(dst))) // the source repeats its end or its error to the next read
	return copy(dst, h.window[off-h.base:]), nil
}

// fill extends the window up to the offset end, for a read at off.
func (h *listingHandle) fill(ctx context.Context, off, end int64) error {
	for h.base+int64(len(h.window)) < end {
		chunk, err := h.source.Next(ctx)
		if err != nil {
			return err
		}
		old := max(0, min(off-h.base, int64(len(h.window)))-MaxSeekBackBytes)
		h.window, h.base = append(h.window[old:], chunk...), h.base+old
	}
	return nil
}

func (h *listingHandle) Release() {
	h.turn <- struct{}{}
	defer func() { <-h.turn }()
	h.stop()
}

// A savedListing has all that is left to read.
type savedListing struct {
	Window  []byte      `json:",omitempty"`
	Base    int64       `json:",omitempty"`
	Failed  *SavedError `json:",omitempty"` // follows the window
	Crashed bool        `json:",omitempty"`
}

func (h *listingHandle) Suspend(ctx context.Context) (json.RawMessage, error) {
	saved := savedListing{Base: h.base}
	if r, ok := h.source.(*rest); len(h.window) > 0 {
		window, end := readAhead(ctx, h.source, h.window)
		saved.Window, saved.Failed = window, saveEnd(cmp.Or(end, errNotResumable))
	} else {
		saved.Crashed = ok && dc.KindOf(r.end) == dc.Stale
	}
	h.stop()
	h.source = nil
	return handover.Marshal(saved)
}

func (h *listingHandle) CrashState() (json.RawMessage, bool) { return crashedState, true }

func (h *listingHandle) stop() {
	if h.source != nil {
		h.source.Close()
	}
}
