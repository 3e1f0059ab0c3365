package synth

import (
	"bytes"
	"context"
	"encoding/json"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/synth/internal/copies"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

// ValueSpec describes a [Value] file.
type ValueSpec struct {
	// Attr gives owner, times and permission bits (0: 0444, or 0666 with Write). Its size is ignored.
	Attr Attr
	// Read makes the content. A read at offset 0 makes it anew, later ones of the same open file see what that one saw.
	Read func(ctx context.Context) ([]byte, error)
	// Write commits a new content before it returns; nil makes the file read-only. A content that comes in several
	// writes is committed as it grows, each time from its first byte.
	Write func(ctx context.Context, data []byte) error
	// Size gives the exact size if it is cheaper to know than to Read.
	Size func(ctx context.Context) (int64, error)
	// Max is the largest content accepted; 0 means dc.MaxValueBytes.
	Max int
}

// Value is a small file that is read whole and replaced whole: a setting, a generated text. It commits in write(2);
// truncating it or closing it does nothing. It cannot be appended to.
func Value(key string, s ValueSpec) File {
	if s.Attr.Mode == 0 {
		s.Attr.Mode = 0o444
		if s.Write != nil {
			s.Attr.Mode = 0o666
		}
	}
	if s.Max == 0 {
		s.Max = dc.MaxValueBytes
	}
	return &valueFile{key: key, s: s}
}

type valueFile struct {
	key string
	s   ValueSpec
}

func (f *valueFile) Key() string { return f.key }

func (f *valueFile) Attr(ctx context.Context) (Attr, error) {
	a := f.s.Attr
	a.IsDir = false
	if f.s.Size != nil {
		size, err := f.s.Size(ctx)
		a.Size = size
		return a, err
	}
	data, err := f.s.Read(ctx)
	a.Size, a.content = int64(len(data)), &data
	return a, err
}

func (f *valueFile) Open(ctx context.Context, flags uint32) (Handle, error) {
	writes := flags&unix.O_ACCMODE != unix.O_RDONLY
	if writes && f.s.Write == nil {
		return nil, dc.Errorf(dc.Denied, "open", PathOf(ctx, f.key), "the file is read-only")
	}
	if writes && flags&unix.O_APPEND != 0 {
		return nil, dc.Errorf(dc.Unsupported, "open", PathOf(ctx, f.key),
			"a value cannot be appended to: write it whole, with > instead of >>")
	}
	h := &valueHandle{f: f}
	saved, _, err := Resumed[savedValue](ctx)
	h.restore(saved)
	return h, err
}

type valueHandle struct {
	f *valueFile

	mu      sync.Mutex
	seen    []byte // what the reads of this handle see, from the last read at 0
	loaded  bool
	image   []byte // what the writes of this handle have committed so far
	crashed bool   // seen and image were lost, so only a call at offset 0 can go on

	shown   []byte // whose size fstat(2) has shown before the first read
	shownAt time.Time
}

func (h *valueHandle) noteStat(content []byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.shown, h.shownAt = content, time.Now()
}

// sizedLocked returns the content of a recent fstat(2) in place of one of another size. tar(1) and Node read exactly as
// much as that has shown.
func (h *valueHandle) sizedLocked(now []byte) []byte {
	if len(h.shown) > 0 && len(h.shown) != len(now) && time.Since(h.shownAt) < copies.FirstReadWait {
		return h.shown
	}
	return now
}

// ForgetReads makes the next read make the content.
func (h *valueHandle) ForgetReads() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.loaded, h.shown = false, nil
}

// Content implements [WholeReader].
func (h *valueHandle) Content(ctx context.Context) ([]byte, error) {
	data, err := h.f.s.Read(ctx)
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil && (h.crashed || h.loaded && !bytes.HasPrefix(data, h.seen)) {
		return nil, dc.Invalid
	}
	return h.sizedLocked(data), err
}

func (h *valueHandle) Read(ctx context.Context, dst []byte, off int64) (int, error) {
	h.mu.Lock()
	seen, loaded, crashed := h.seen, h.loaded, h.crashed
	h.mu.Unlock()
	if off != 0 && crashed {
		return 0, errCrashed("read", PathOf(ctx, h.f.key))
	}
	if off == 0 || !loaded {
		data, err := h.f.s.Read(ctx)
		if err != nil {
			return 0, err
		}
		h.mu.Lock()
		if seen = data; len(dst) <= len(h.shown) {
			seen = h.sizedLocked(data)
		}
		h.seen, h.loaded, h.crashed, h.shown = seen, true, false, nil
		h.mu.Unlock()
	}
	return readAt(dst, seen, off), nil
}

func (h *valueHandle) Write(ctx context.Context, data []byte, off int64) (int, error) {
	h.mu.Lock()
	image, crashed := h.image, h.crashed
	h.mu.Unlock()
	switch {
	case off == 0:
		image = append([]byte(nil), data...)
	case crashed:
		return 0, errCrashed("write", PathOf(ctx, h.f.key))
	case off == int64(len(image)):
		image = append(image[:len(image):len(image)], data...)
	default:
		return 0, dc.Errorf(dc.Invalid, "write", PathOf(ctx, h.f.key),
			"a value must be written whole from its start, not at offset %d", off)
	}
	if len(image) > h.f.s.Max {
		return 0, dc.Errorf(dc.TooLarge, "write", PathOf(ctx, h.f.key),
			"%d bytes exceed the limit of %d", len(image), h.f.s.Max)
	}
	if err := h.f.s.Write(ctx, image); err != nil {
		return 0, err
	}
	h.mu.Lock()
	h.image, h.loaded, h.crashed = image, false, false
	h.mu.Unlock()
	return len(data), nil
}

func (h *valueHandle) Release() {}

type savedValue struct {
	Seen, Image     []byte `json:",omitempty"`
	Loaded, Crashed bool   `json:",omitempty"`
}

// crashedState is the state of a [Recoverable] that has to know only that there was a crash.
var crashedState = json.RawMessage(`{"Crashed":true}`)

func errCrashed(op, path string) error {
	return dc.Errorf(dc.Stale, op, path, "the node's daemon crashed while the file was open; start again")
}

func (h *valueHandle) Suspend(context.Context) (json.RawMessage, error) {
	return handover.Marshal(h.save())
}
func (h *valueHandle) CrashState() (json.RawMessage, bool) { return crashedState, true }

func (h *valueHandle) save() savedValue { return savedValue{h.seen, h.image, h.loaded, h.crashed} }

func (h *valueHandle) restore(saved savedValue) {
	h.seen, h.image, h.loaded, h.crashed = saved.Seen, saved.Image, saved.Loaded, saved.Crashed
}

// A ValuePart reads a [Value] for a handle that takes the writes itself. It needs no Release.
type ValuePart interface {
	Reader
	Suspender
}

// OpenPart opens a file that [Value] has made. state is what the part's Suspend has returned, or nil.
func OpenPart(ctx context.Context, value File, state json.RawMessage) (part ValuePart, err error) {
	err = ResumeWith(ctx, state, func(ctx context.Context) error {
		h, err := value.Open(ctx, unix.O_RDONLY)
		part, _ = h.(ValuePart)
		return err
	}, func() {})
	return part, err
}

// readAt answers a pread(2) from a content in memory.
func readAt(dst, content []byte, off int64) int {
	if off < 0 || off >= int64(len(content)) {
		return 0
	}
	return copy(dst, content[off:])
}
