package replace

import (
	"context"
	"hash/maphash"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// A Key names a value. Table is 0 in /dc/lock.
type Key struct {
	Table uint64
	Name  string
}

// A Tracker orders the replacements and the waiting reads of one service. The zero value is ready for use.
//
// Both take tickets, and each waits only for those of the other kind that have an earlier ticket, so neither starves.
// Replacements of one key share a ticket and never wait for each other: the kernel holds a file's lock during
// write(2), so a write that waited for another writer on the same mount would stop that writer.
type Tracker struct {
	mu      sync.Mutex
	ticket  uint64
	open    map[Key]*value
	readers map[*reader]struct{}
	// ended has, by hash of the key, the ticket at which a replacement of several steps last ended.
	ended [1024]uint64
}

// A value is one that is being replaced, by one writer or more.
type value struct {
	ticket  uint64
	steps   int
	writers map[uint64]*writer
	done    chan struct{}
}

type writer struct {
	busy  int // steps under way
	limit time.Time
	timer *time.Timer

	truncation *truncation // announced and not committed; nil if there is none
}

type reader struct {
	ticket uint64
	reads  func(Key) bool
	passed []*value // earlier replacements that wait for it all the same
	done   chan struct{}
}

// A Mark is a moment in the life of a [Tracker].
type Mark uint64

var seed = maphash.MakeSeed()

// Step records a step of the replacement id of key, and waits for the reads that came before the replacement. The
// caller commits its write and then calls done, from when the writer has dc.ReplacePause for its next step.
// An id of 0 is no replacement.
func (t *Tracker) Step(ctx context.Context, key Key, id uint64) (done func(), err error) {
	if id == 0 {
		return func() {}, nil
	}
	t.mu.Lock()
	earlier := t.readersBeforeLocked(key)
	done = t.stepLocked(key, id)
	t.mu.Unlock()
	for len(earlier) > 0 { // see ReadMany for why more may come
		if err := await(ctx, earlier, nil); err != nil {
			done()
			return nil, err
		}
		t.mu.Lock()
		if earlier = nil; t.open[key] != nil {
			earlier = t.readersBeforeLocked(key)
		}
		t.mu.Unlock()
	}
	return done, nil
}

// TryStep is Step for a caller that must not wait. It records nothing if it returns false.
func (t *Tracker) TryStep(key Key, id uint64) (done func(), ok bool) {
	if id == 0 {
		return func() {}, true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.readersBeforeLocked(key)) > 0 {
		return nil, false
	}
	return t.stepLocked(key, id), true
}

// End ends a replacement. It does nothing if that has ended already.
func (t *Tracker) End(key Key, id uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	v := t.open[key]
	if v == nil || v.writers[id] == nil {
		return
	}
	v.writers[id].timer.Stop()
	v.writers[id].endTruncation()
	if delete(v.writers, id); len(v.writers) > 0 {
		return
	}
	delete(t.open, key)
	close(v.done)
	if v.steps > 1 {
		t.ticket++
		t.ended[t.slot(key)] = t.ticket
	}
}

// EndAll ends the replacements that a request reports.
func (t *Tracker) EndAll(ends []*dcpb.ReplacementEnd) {
	for _, e := range ends {
		t.End(Key{Table: e.Table, Name: string(e.Key)}, e.Replacement)
	}
}

// UnderWay reports whether a replacement has had a step and has not ended.
func (t *Tracker) UnderWay(key Key, id uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	v := t.open[key]
	return v != nil && v.writers[id] != nil
}

// Now marks the moment before a read that does not wait; see [Tracker.Unfinished].
func (t *Tracker) Now() Mark {
	t.mu.Lock()
	defer t.mu.Unlock()
	return Mark(t.ticket)
}

// Unfinished reports whether what was read of key after since may be part of a replacement.
func (t *Tracker) Unfinished(key Key, since Mark) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.open[key] != nil || t.ended[t.slot(key)] > uint64(since)
}

// Read waits until no key for which reads is true is being replaced, for at most dc.MaxReplaceTime. New replacements
// of those keys wait until done is called, which may be called more than once. reads must be quick.
func (t *Tracker) Read(ctx context.Context, reads func(Key) bool) (done func(), err error) {
	return t.read(ctx, reads, false)
}

func (t *Tracker) read(ctx context.Context, reads func(Key) bool, passes bool) (done func(), err error) {
	r := &reader{reads: reads, done: make(chan struct{})}
	t.mu.Lock()
	t.ticket++
	r.ticket = t.ticket
	if t.readers == nil {
		t.readers = map[*reader]struct{}{}
	}
	t.readers[r] = struct{}{}
	earlier, passed := t.openLocked(reads, passes)
	r.passed = passed
	t.mu.Unlock()
	done = sync.OnceFunc(func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.readers, r)
		close(r.done)
	})
	if err := awaitWriters(ctx, earlier); err != nil {
		done()
		return nil, err
	}
	return done, nil
}

// ReadMany is Read for many keys. It first waits for the present replacements without holding up new ones, so that
// one slow writer and one scan do not stop all the writers of a table. It goes ahead of a replacement that
// still waits for an earlier reader, which may be a transaction that this scan holds back.
func (t *Tracker) ReadMany(ctx context.Context, reads func(Key) bool) (done func(), err error) {
	t.mu.Lock()
	present, _ := t.openLocked(reads, true)
	t.mu.Unlock()
	if err := awaitWriters(ctx, present); err != nil {
		return nil, err
	}
	return t.read(ctx, reads, true)
}

func (t *Tracker) slot(key Key) uint64 { return maphash.Comparable(seed, key) % uint64(len(t.ended)) }

func (t *Tracker) openLocked(reads func(Key) bool, passes bool) (ends []chan struct{}, passed []*value) {
	for key, v := range t.open {
		switch {
		case !reads(key):
		case passes && t.hasOlderReaderLocked(key, v):
			passed = append(passed, v)
		default:
			ends = append(ends, v.done)
		}
	}
	return ends, passed
}

func (t *Tracker) hasOlderReaderLocked(key Key, v *value) bool {
	for r := range t.readers {
		if r.ticket < v.ticket && r.reads(key) {
			return true
		}
	}
	return false
}

func (t *Tracker) readersBeforeLocked(key Key) (ends []chan struct{}) {
	v := t.open[key]
	for r := range t.readers {
		if (v == nil || r.ticket < v.ticket || slices.Contains(r.passed, v)) && r.reads(key) {
			ends = append(ends, r.done)
		}
	}
	return ends
}

func (t *Tracker) stepLocked(key Key, id uint64) (done func()) {
	v := t.open[key]
	if v == nil {
		if t.open == nil {
			t.open = map[Key]*value{}
		}
		t.ticket++
		v = &value{ticket: t.ticket, writers: map[uint64]*writer{}, done: make(chan struct{})}
		t.open[key] = v
	}
	w := v.writers[id]
	if w == nil {
		w = &writer{limit: time.Now().Add(dc.MaxReplaceTime)}
		w.timer = time.AfterFunc(dc.MaxReplaceTime, func() { t.End(key, id) })
		v.writers[id] = w
	} else {
		w.timer.Reset(time.Until(w.limit))
	}
	v.steps++
	w.busy++
	announced := w.truncation
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if w.truncation == announced {
			w.endTruncation()
		}
		if w.busy--; w.busy == 0 && v.writers[id] == w {
			w.timer.Reset(min(dc.ReplacePause, time.Until(w.limit)))
		}
	}
}

func awaitWriters(ctx context.Context, ends []chan struct{}) error {
	if len(ends) == 0 {
		return nil
	}
	limit := time.NewTimer(dc.MaxReplaceTime)
	defer limit.Stop()
	return await(ctx, ends, limit.C)
}

// await returns when all of ends are closed or limit has come.
func await(ctx context.Context, ends []chan struct{}, limit <-chan time.Time) error {
	for _, end := range ends {
		select {
		case <-end:
		case <-limit:
			return nil
		case <-ctx.Done():
			return dc.Errorf(dc.KindOf(ctx.Err()), "", "", "waiting for the replacement of a value: %w", ctx.Err())
		}
	}
	return nil
}
