package writes

import (
	"slices"
	"time"

	"missingos/fs/datafs/internal/marks"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A File has the unpublished writes of one file. T names tasks, and O the opens that write. The zero value has none.
type File[T, O comparable] struct {
	dirty, sealed    buffer // the runs of sealed do not change
	tail, sealedTail []byte // appends and other writes do not wait at the same time
	counted          int64  // the bytes of all four, as of the last Effects

	mtime  int64     // of the last write
	since  time.Time // of the first
	author Author[O]

	writers        []Writer[T]
	taken, covered uint64 // counts writes; so many are committed when nothing is sealed any more
	attempts       []*Attempt
	truncating     bool

	ino    file.Ino
	image  bool // of a disk
	latest version

	order
	losses
}

// A version is a published state of the file.
type version struct {
	file.Revision
	size int64
}

// An Author is who writes are committed as, and on which condition.
type Author[O comparable] struct {
	Who   dc.Principal
	Open  O
	Fence dc.Fence
}

// A Writer is a task, or the node's own mount, whose writes were acknowledged and are not published.
type Writer[T comparable] struct {
	Task   T
	Mark   marks.Slot // which tells the next daemon of them; set by the caller, as Marked is
	Marked bool
	Warned bool // an fsync of it has failed since its last write

	last uint64 // File.taken after that write
}

// Effects is what the caller must do after an event, in this order.
type Effects[T comparable] struct {
	Dropped  error       // if not nil, why bytes that were shown are gone
	Lost     []Writer[T] // by that drop
	Released []Writer[T] // have no unpublished writes any more
	Growth   int64       // of Bytes
}

// effects ends an event, after which none of the first so many writes is unpublished.
func (f *File[T, O]) effects(done uint64) (e Effects[T]) {
	now := f.dirty.bytes + f.sealed.bytes + f.tailBytes()
	e.Growth, f.counted = now-f.counted, now
	f.writers = slices.DeleteFunc(f.writers, func(w Writer[T]) bool {
		if w.last > done && now > 0 {
			return false
		}
		e.Released = append(e.Released, w)
		return true
	})
	return e
}

// Saw notes the latest attributes that the node has heard of.
func (f *File[T, O]) Saw(a *file.Attr) {
	f.ino, f.image, f.latest = a.Ino, a.Disk.Image, version{a.Revision(), a.Size}
	if a.Version == f.base.Version { // the same bytes; a later compaction is recognized by this ctime
		f.base = f.latest
	}
}

// Bytes counts what is not published.
func (f *File[T, O]) Bytes() int64 { return f.counted }

// Pieces counts the runs that are not published.
func (f *File[T, O]) Pieces() int { return len(f.dirty.runs) + len(f.sealed.runs) }

// Times gives those of the first and the last write that are not published.
func (f *File[T, O]) Times() (first, last time.Time) { return f.since, time.Unix(0, f.mtime) }

// Author gives that of the last write.
func (f *File[T, O]) Author() Author[O] { return f.author }

// Writers is valid until the next event.
func (f *File[T, O]) Writers() []Writer[T] { return f.writers }

// Writer gives the entry of a task, or nil. It is valid until the next event.
func (f *File[T, O]) Writer(task T) *Writer[T] {
	if i := slices.IndexFunc(f.writers, func(w Writer[T]) bool { return w.Task == task }); i >= 0 {
		return &f.writers[i]
	}
	return nil
}

// end is that of the writes other than appends, or 0.
func (f *File[T, O]) end() int64 { return max(f.dirty.end(), f.sealed.end()) }

func (f *File[T, O]) tailBytes() int64 { return int64(len(f.tail) + len(f.sealedTail)) }

// intrudes tells that the file is an image, and that a write under fence is not its holder's. Such a write comes from
// a descriptor that is older than the mark. The holder reads through the same buffer, and must never see it.
func (f *File[T, O]) intrudes(fence dc.Fence) bool {
	return f.image && file.DiskToken(fence, f.ino) == 0
}
