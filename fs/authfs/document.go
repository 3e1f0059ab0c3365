package authfs

import (
	"bytes"
	"context"
	"encoding/json"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

// DocumentSpec describes a [Document].
type DocumentSpec struct {
	Max  int // bytes that one descriptor may write
	Read func(context.Context) ([]byte, error)
	// Size is what stat shows. It is asked also for callers who may not read the file.
	Size func(context.Context) int64
	// MayWrite is asked when the file is opened for writing.
	MayWrite func(context.Context) error
	// Validate, if set, is given all complete lines after each write that ends one. It changes nothing.
	Validate func(ctx context.Context, lines []byte, appends bool) error
	// Commit replaces the content with text, or appends text to it.
	Commit func(ctx context.Context, text []byte, appends bool) error
}

// Document is a file of mode 0666 whose new content takes effect all at once, at the last close or at fsync. An empty
// or half policy is thus never in force between a truncation and the last write. Shells ignore errors of close, so each
// write validates what has been written, and after a refused write the descriptor commits nothing. Nor does it after
// one of its writers has been killed.
func Document(key string, s DocumentSpec) synth.File { return &document{key, s} }

type document struct {
	key string
	DocumentSpec
}

func (d *document) Key() string { return d.key }

func (d *document) Attr(ctx context.Context) (synth.Attr, error) {
	return synth.Attr{Mode: 0o666, Size: d.Size(ctx)}, nil
}

func (d *document) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	if saved, resumed, err := synth.Resumed[savedDocument](ctx); resumed || err != nil {
		return d.resume(ctx, saved), err
	}
	if flags&unix.O_ACCMODE != unix.O_RDONLY || flags&unix.O_TRUNC != 0 {
		if err := d.MayWrite(ctx); err != nil {
			return nil, err
		}
	}
	return d.open(ctx, flags), nil
}

func (d *document) open(ctx context.Context, flags uint32) *documentHandle {
	truncates := flags&unix.O_TRUNC != 0
	h := &documentHandle{
		d: d, opener: caller(ctx), closes: synth.NewCloseTracker(ctx, d.key),
		atEnd: flags&unix.O_APPEND != 0, appends: flags&unix.O_APPEND != 0 && !truncates, dirty: truncates,
		writers: synth.NewWriters(ctx),
	}
	h.noteEmptying()
	return h
}

// Truncate implements synth.Truncater, for truncate(2).
func (d *document) Truncate(ctx context.Context, size int64, _ synth.Handle) error {
	if size != 0 {
		return d.errPartial()
	}
	if err := d.MayWrite(ctx); err != nil {
		return err
	}
	return d.Commit(ctx, nil, false)
}

func (d *document) errPartial() error {
	return dc.Errorf(dc.Invalid, "write", d.key, "the file can only be written from its start, or appended to")
}

// emptying has, as keys, the handles that have truncated their document and written nothing.
var emptying sync.Map

func (h *documentHandle) noteEmptying() {
	if h.overtaken.Store(false); h.dirty && len(h.text) == 0 {
		emptying.Store(h, nil)
	}
}

// overtakeEmptying precedes the first write of a new content, which the close of an earlier descriptor must not remove.
// The cp of uutils has its target open twice.
func (h *documentHandle) overtakeEmptying() {
	for key := range emptying.Range {
		if other := key.(*documentHandle); other.d.key == h.d.key {
			other.overtaken.Store(true)
			emptying.Delete(other)
		}
	}
}

// pendingLocked tells whether there is something to commit.
func (h *documentHandle) pendingLocked() bool {
	return h.dirty && (len(h.text) > 0 || !h.overtaken.Load())
}

type documentHandle struct {
	d       *document
	opener  dc.Principal
	atEnd   bool // the offsets of writes mean nothing
	writers *synth.Writers

	overtaken atomic.Bool // see overtakeEmptying

	mu      sync.Mutex
	closes  synth.CloseTracker
	seen    []byte // by the last read at offset 0
	text    []byte
	appends bool          // text follows the stored content
	dirty   bool          // there is something to commit
	refused error         // of a write
	settled chan struct{} // not nil from a close that may not be the last until the commit
}

// Content implements synth.WholeReader.
func (h *documentHandle) Content(ctx context.Context) ([]byte, error) {
	content, err := h.d.Read(ctx)
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil && !bytes.HasPrefix(content, h.seen) {
		return nil, dc.Invalid
	}
	return content, err
}

// ForgetReads makes the next read fetch the document.
func (h *documentHandle) ForgetReads() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.seen = nil
}

func (h *documentHandle) Read(ctx context.Context, dst []byte, off int64) (_ int, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if off == 0 || h.seen == nil {
		if h.seen, err = h.d.Read(ctx); err != nil {
			return 0, err
		}
	}
	return copy(dst, h.seen[min(off, int64(len(h.seen))):]), nil
}

func (h *documentHandle) Write(ctx context.Context, data []byte, off int64) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.text) == 0 && !h.appends {
		h.overtakeEmptying()
	}
	if h.refused == nil {
		h.refused = h.writeLocked(ctx, data, off)
	}
	if h.refused != nil {
		h.settleLocked()
		return 0, h.refused
	}
	h.writers.Wrote(ctx)
	h.closes.Wrote(ctx, off+int64(len(data)))
	return len(data), nil
}

func (h *documentHandle) writeLocked(ctx context.Context, data []byte, off int64) error {
	if !h.atEnd && off != int64(len(h.text)) {
		return h.d.errPartial()
	}
	if len(h.text)+len(data) > h.d.Max {
		return dc.Errorf(dc.TooLarge, "write", h.d.key, "the content exceeds the limit of %d bytes", h.d.Max)
	}
	h.text, h.dirty = append(h.text, data...), true
	if h.d.Validate == nil || bytes.IndexByte(data, '\n') < 0 {
		return nil
	}
	return h.d.Validate(dc.WithPrincipal(ctx, h.opener), h.text[:bytes.LastIndexByte(h.text, '\n')+1], h.appends)
}

// Resize implements synth.Resizer.
func (h *documentHandle) Resize(_ context.Context, size int64) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if size > int64(len(h.text)) || size > 0 && h.appends {
		return h.d.errPartial()
	}
	h.text, h.appends, h.dirty = h.text[:size], false, true
	h.noteEmptying()
	return nil
}

// Flush commits if this is the last close.
func (h *documentHandle) Flush(ctx context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	killed := h.writers.Closed(ctx)
	if !h.dirty || h.refused != nil {
		return nil
	}
	if killed {
		h.refused = dc.Errorf(dc.Invalid, "write", h.d.key,
			"a writer was killed before it closed the file, so the content may be incomplete; write it again")
		h.settleLocked()
		return h.refused
	}
	if h.writers.IsLast(ctx, h.closes) {
		return h.commitLocked(ctx)
	}
	if h.settled == nil {
		h.settled = make(chan struct{})
	}
	return nil
}

// Sync implements synth.Syncer.
func (h *documentHandle) Sync(ctx context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.refused != nil {
		return h.refused
	}
	return h.commitLocked(ctx)
}

// Close implements synth.Closer. It commits what the last flush has taken for another close.
func (h *documentHandle) Close(ctx context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.commitLocked(ctx)
}

func (h *documentHandle) commitLocked(ctx context.Context) error {
	defer h.settleLocked()
	if !h.pendingLocked() || h.refused != nil {
		return nil
	}
	h.dirty = false
	h.refused = h.d.Commit(dc.WithPrincipal(ctx, h.opener), h.text, h.appends)
	if h.appends {
		h.text = nil
	}
	return h.refused
}

// Settling implements synth.Settler.
func (h *documentHandle) Settling() <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.settled
}

func (h *documentHandle) settleLocked() {
	if h.settled != nil {
		close(h.settled)
		h.settled = nil
	}
}

func (h *documentHandle) Release() {
	emptying.Delete(h)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.settleLocked()
}

// A savedDocument has the fields of a documentHandle. Only releases up to 0.14 use Visible.
type savedDocument struct {
	Closes                                  synth.SavedCloseTracker
	Writers                                 synth.SavedWriters
	Seen, Text                              []byte
	AtEnd, Visible, Appends, Dirty, Settles bool              `json:",omitempty"`
	Refused                                 *synth.SavedError `json:",omitempty"`
}

// Suspend implements synth.Suspender. It commits nothing.
func (h *documentHandle) Suspend(context.Context) (json.RawMessage, error) {
	emptying.Delete(h)
	return handover.Marshal(savedDocument{
		Closes: h.closes.Save(), Seen: h.seen, Text: h.text, AtEnd: h.atEnd, Appends: h.appends,
		Dirty: h.pendingLocked(), Settles: h.settled != nil, Refused: synth.SaveError(h.refused),
		Writers: h.writers.Save(),
	})
}

func (d *document) resume(ctx context.Context, saved savedDocument) *documentHandle {
	h := &documentHandle{
		d: d, opener: caller(ctx), atEnd: saved.AtEnd, closes: saved.Closes.Restore(),
		seen: saved.Seen, text: saved.Text, appends: saved.Appends, dirty: saved.Dirty,
		refused: saved.Refused.Restore(), writers: saved.Writers.Restore(),
	}
	if h.noteEmptying(); saved.Settles {
		h.settled = make(chan struct{})
	}
	return h
}
