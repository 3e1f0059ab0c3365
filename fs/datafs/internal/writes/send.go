package writes

import (
	"math"
	"slices"
	"time"

	"missingos/srv/dc/file"
)

// MaxPieces is how many runs one commit takes.
const MaxPieces = 2048

// maxSent bounds order.sent. A commit that is forgotten counts as another node's.
const maxSent = 256

// Seal sets aside what has been written, for Next. A stream leaves a last partial page dirty. more says that appends
// wait behind some that have failed, and need another Seal.
func (f *File[T, O]) Seal(stream bool) (more bool) {
	if stream && f.dirty.end() > f.latest.size {
		f.sealed.takeWholePages(&f.dirty)
	} else {
		f.sealed.absorb(&f.dirty)
	}
	if len(f.sealedTail) == 0 {
		f.sealedTail, f.tail = f.tail, nil
	}
	if f.dirty.empty() && len(f.tail) == 0 {
		f.covered = f.taken
	}
	if f.counted == 0 {
		f.failure = nil
	}
	return len(f.tail) > 0
}

// A Batch is what one commit publishes: runs, or else a tail. The caller does not change either.
type Batch struct {
	Runs  []Run
	Tail  []byte
	Mtime int64
	Last  bool // of what is sealed
}

// Next gives what to send, if anything. Committed, Failed or a drop must follow, or Next again.
func (f *File[T, O]) Next() (_ Batch, ok bool) {
	runs := f.sealed.runs[:min(len(f.sealed.runs), MaxPieces)]
	if f.appending = len(f.sealedTail) > 0; f.appending {
		f.base = f.latest
	}
	return Batch{runs, f.sealedTail, f.mtime, len(runs) == len(f.sealed.runs)}, len(runs) > 0 || f.appending
}

// Send comes before each commit but an append, and gives its condition: the claim can be lost while it is on its way.
// Unless the file is Ordered, a Check comes first, or the condition may never hold.
func (f *File[T, O]) Send(c Claim, ctime int64) (ifUnchanged file.Revision) {
	if !slices.Contains(f.sent, ctime) {
		f.sent = append(f.sent[max(0, len(f.sent)-maxSent):], ctime)
	}
	switch {
	case c.Off:
		return file.Revision{}
	case f.Ordered(c) || f.end() == 0:
		return f.latest.Revision
	}
	return f.base.Revision
}

// Committed notes that a batch has made the version a, whose content may be nil.
func (f *File[T, O]) Committed(b Batch, a *file.Attr, content *file.Content) Effects[T] {
	f.base, f.baseContent, f.sent = version{a.Revision(), a.Size}, content, f.sent[:0]
	f.sealed.removeFirst(len(b.Runs))
	f.sealedTail, f.appending = nil, false
	if !f.dirty.empty() || len(f.tail) > 0 {
		f.since = time.Unix(0, f.mtime)
	}
	if f.mtime == b.Mtime { // what is left needs a time of its own, to make another revision
		f.mtime++
	}
	if !b.Last {
		return f.effects(0)
	}
	f.failure = nil
	return f.effects(f.covered)
}

// Changed notes that this node has made the version a without a batch, as by a truncation. Such a change has no
// condition, so it says nothing of the versions before it.
func (f *File[T, O]) Changed(a *file.Attr, content *file.Content) {
	if f.outdate(0, math.MaxInt64); a.Version == f.base.Version+1 {
		f.base, f.baseContent = version{a.Revision(), a.Size}, content
	}
	f.sent = f.sent[:0]
}

// Failed notes that a batch can be sent again. For runs, its outcome may be unknown.
func (f *File[T, O]) Failed(err error) { f.failure, f.appending = err, false }

// Failure says why the last attempt to publish has failed, or nil.
func (f *File[T, O]) Failure() error { return f.failure }

// Unanswered notes that the outcome of an append is unknown. It is given up, or it could happen twice. report is for
// its writers.
func (f *File[T, O]) Unanswered(cause, report error) Effects[T] {
	f.sealedTail = nil
	f.SetLost(f.author.Fence, report)
	return f.dropped(cause)
}
