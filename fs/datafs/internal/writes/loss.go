package writes

import (
	"math"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// losses is what has gone wrong with earlier writes.
type losses struct {
	failure  error              // see File.Failure
	lost     map[dc.Fence]error // writes that are gone, by their condition, until their writers are told
	epoch    int                // how often the file's locks were lost
	forfeit  bool               // what is not published was written before the last of those
	drops    int                // how often writes were dropped that every fsync must report
	lastDrop error
}

// Drop gives up everything.
func (f *File[T, O]) Drop(cause error) Effects[T] {
	f.dirty.removeFirst(len(f.dirty.runs))
	f.sealed.removeFirst(len(f.sealed.runs))
	f.tail, f.sealedTail, f.forfeit = nil, nil, false
	return f.dropped(cause)
}

// Refused is Drop for writes that can never be committed. The next call of their writers fails.
func (f *File[T, O]) Refused(cause error) Effects[T] {
	if !f.forfeit { // stale descriptors tell of that, and later ones have lost nothing
		f.SetLost(f.author.Fence, cause)
	}
	return f.Drop(cause)
}

func (f *File[T, O]) dropped(cause error) Effects[T] {
	f.appending = false
	f.outdate(0, math.MaxInt64)
	lost := slices.Clone(f.writers)
	if fenced := dc.KindOf(cause) == dc.Stale && !f.author.Fence.IsZero(); len(lost) > 0 && !fenced {
		f.CountDrop(cause)
	}
	e := f.effects(0)
	e.Dropped, e.Lost = cause, lost
	return e
}

// AllWarned tells that an fsync has failed for each writer. Linux gives up such writes too.
func (f *File[T, O]) AllWarned() bool {
	return len(f.writers) > 0 && !slices.ContainsFunc(f.writers, func(w Writer[T]) bool { return !w.Warned })
}

// Forfeit notes that the file's locks are lost, which makes its descriptors stale. It needs no turn.
func (l *losses) Forfeit() { l.epoch, l.forfeit = l.epoch+1, true }

// Forfeited tells that whoever has the turn next must call Drop.
func (l *losses) Forfeited() bool { return l.forfeit }

// Epoch counts the calls of Forfeit.
func (l *losses) Epoch() int { return l.epoch }

// CountDrop notes a loss that the next fsync of each open descriptor reports.
func (l *losses) CountDrop(cause error) { l.drops, l.lastDrop = l.drops+1, cause }

// Drops counts those, and gives the cause of the last.
func (l *losses) Drops() (int, error) { return l.drops, l.lastDrop }

// Lost gives the error of writes under a fence that are gone, or nil.
func (l *losses) Lost(fence dc.Fence) error { return l.lost[fence] }

// SetLost replaces that error. nil removes it.
func (l *losses) SetLost(fence dc.Fence, err error) {
	if l.lost == nil {
		l.lost = map[dc.Fence]error{}
	}
	if l.lost[fence] = err; err == nil {
		delete(l.lost, fence)
	}
}

// Report is Lost, once. But a fence that was refused stays refused, since the first to hear of it may be a close that
// nobody looks at. And no call of a disk's holder may succeed after one was told.
func (f *File[T, O]) Report(fence dc.Fence) error {
	err := f.lost[fence]
	if err != nil && file.DiskToken(fence, f.ino) == 0 && (fence.IsZero() || dc.KindOf(err) != dc.Stale) {
		delete(f.lost, fence)
	}
	return err
}
