package writes

import (
	"math"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	maxBytes     = 32 * dc.MiB // beyond it a writer waits for a commit
	maxTailBytes = 1 * dc.MiB  // of appends in one commit
	publishFrom  = 8 * dc.MiB  // dirty bytes that are worth a commit in the background
)

// An Attempt is a write that is being prepared, which the caller does without its lock.
type Attempt struct {
	// Reads is the bytes of the file that the write depends on.
	Reads file.Range
	// Pages says that it also holds bytes that nobody has stored. Without the claim, those are right in one version.
	Pages bool

	grant, version uint64
	outdated       bool
}

// A Write is the result of an Attempt.
type Write[T, O comparable] struct {
	Author[O]
	Task   T
	Silent bool // it is acknowledged only when it is published, so it has no Writer
	Apart  bool // it must not be committed along with those that wait
	Epoch  int  // of the file, when its descriptor was opened

	Off    int64
	Append bool
	Data   []byte // which is copied
	At     time.Time
}

// A Verdict says what has become of a Write.
type Verdict int

// The verdicts.
const (
	Taken        Verdict = iota
	Grown                // it is taken, and makes the file longer
	Repeat               // from the start: the claim, the bytes or the descriptor are no longer as they were
	PublishFirst         // and then repeat
	NotHolder            // the file is the image of a disk
)

// Begin comes before a write is prepared. End must follow, under the same hold of the lock as Take.
func (f *File[T, O]) Begin(a *Attempt, c Claim) {
	a.grant, a.version, a.outdated = c.Grant, f.latest.Version, false
	f.attempts = append(f.attempts, a)
}

// End forgets an attempt.
func (f *File[T, O]) End(a *Attempt) {
	f.attempts = slices.DeleteFunc(f.attempts, func(o *Attempt) bool { return o == a })
}

// Truncating brackets a truncation and the commit before it. Pages wait meanwhile, or they would bring back the bytes
// that it cuts off.
func (f *File[T, O]) Truncating(underWay bool) {
	f.truncating = underWay
	f.outdate(0, math.MaxInt64)
}

// IsTruncating tells whether one is under way.
func (f *File[T, O]) IsTruncating() bool { return f.truncating }

// outdate notes that reads of [from, to) show other bytes from now on.
func (f *File[T, O]) outdate(from, to int64) {
	for _, a := range f.attempts {
		a.outdated = a.outdated || max(from, a.Reads.From) < min(to, a.Reads.To)
	}
}

func (f *File[T, O]) judge(a *Attempt, w *Write[T, O], c Claim) Verdict {
	length := int64(len(w.Data))
	switch {
	case !f.MayBuffer(c), c.Grant != a.grant, a.outdated, w.Epoch != f.epoch, f.lost[w.Fence] != nil,
		a.Pages && f.unclaimed && f.latest.Version != a.version:
		return Repeat
	case f.intrudes(w.Fence):
		return NotHolder
	case f.counted > 0 && (f.counted+length > maxBytes || w.Fence != f.author.Fence || w.Apart), f.forfeit,
		w.Append && (f.end() > 0 || len(f.tail) > 0 && len(f.tail)+len(w.Data) > maxTailBytes),
		!w.Append && f.tailBytes() > 0, a.Pages && f.truncating:
		return PublishFirst
	case w.Append || w.Off+length > max(f.latest.size, f.end()):
		return Grown
	}
	return Taken
}

// Take buffers a write that is not empty, if it can. content is that of the latest version, or nil.
func (f *File[T, O]) Take(a *Attempt, w *Write[T, O], c Claim, content *file.Content) (Verdict, Effects[T]) {
	verdict := f.judge(a, w, c)
	if verdict != Taken && verdict != Grown {
		return verdict, Effects[T]{}
	}
	if f.counted == 0 {
		f.since, f.base, f.baseContent = w.At, f.latest, content
	}
	if w.Append {
		f.outdate(f.latest.size+f.tailBytes(), math.MaxInt64)
		f.tail = append(f.tail, w.Data...)
	} else {
		f.outdate(w.Off, w.Off+int64(len(w.Data)))
		f.dirty.write(w.Off, w.Data)
	}
	f.mtime, f.author = w.At.UnixNano(), w.Author
	if f.taken++; !w.Silent {
		if f.Writer(w.Task) == nil {
			f.writers = append(f.writers, Writer[T]{Task: w.Task})
		}
		writer := f.Writer(w.Task)
		writer.last, writer.Warned = f.taken, false
	}
	return verdict, f.effects(0)
}

// DirtyBlocks tells how many blocks the dirty bytes would fill, and whether to begin publishing them.
func (f *File[T, O]) DirtyBlocks() (blocks int64, publish bool) {
	return f.dirty.bytes / dc.MaxBlockBytes, f.dirty.bytes >= publishFrom
}

// SendEarly offers each dirty run that fills a block, once, until start returns nil. The data will not change.
func (f *File[T, O]) SendEarly(start func(data []byte) Upload) {
	for i := range f.dirty.runs {
		if r := &f.dirty.runs[i]; r.Early == nil && len(r.Data) == dc.MaxBlockBytes {
			if r.Early = start(r.Data); r.Early == nil {
				return
			}
		}
	}
}
