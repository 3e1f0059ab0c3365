package data

import (
	"context"
	"sync"
	"time"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
)

// maxWorn is of how many files a leader knows how they were written. Beyond it one that is not due is forgotten.
const maxWorn = 16_384

const (
	// A file is busy while it is overwritten at a rate that would replace all its bytes within busyTurnover. With
	// random pages of 4 KiB, a copied stretch then has worthJoints again within a minute.
	busyTurnover = 16 * time.Minute
	busyFor      = 5 * time.Second // after the last write, at most
)

// pausedFor is how often a paused pass looks whether its file is still kept. No write may come to continue it.
const pausedFor = time.Minute

// retryFailedAfter is when a file gets another pass without a write, if its last one has failed.
const retryFailedAfter = time.Minute

// wornFiles counts what is written to files, and queues those that are due for a pass.
type wornFiles struct {
	kick chan struct{}

	mu    sync.Mutex
	files map[file.Ino]*wornFile
	queue []pass
	ahead map[file.Ino]bool
	// postponed files get another pass when they are no longer busy. None of them is in a pass.
	postponed map[file.Ino]*wornFile
	reviewed  time.Time // when those were last looked at
	resumeAt  time.Time // when the paused passes get a turn; zero if there are none

	// failing is a file whose pass has failed and is repeated at retryAt, or 0. Only one file is, because each failure
	// delays all others by compactBackoff.
	failing file.Ino
	retryAt time.Time
}

// A wornFile is what was written to a file since its last pass began.
type wornFile struct {
	pieces    int
	freed     int64 // bytes overwritten or punched out
	punched   int64 // the latter alone
	allocated int64 // as of the last write
	extents   int   // as the last pass left them
	passing   bool
	busyUntil time.Time

	// creditBytes is what was written, less what was copied while a snapshot or backup kept the file.
	creditBytes int64
	paused      *pass // goes on when the credit is no longer negative; passing is false meanwhile
	passed      bool  // this leader has been through all of the file
}

// overwritten adds the bytes' share of busyTurnover to busyUntil. That starts busyFor in the past, so that occasional
// writes do not make the file busy.
func (f *wornFile) overwritten(bytes int64) {
	share := min(1, float64(bytes)/float64(max(f.allocated, 1)))
	left := max(time.Until(f.busyUntil), -busyFor) + time.Duration(share*float64(busyTurnover))
	f.busyUntil = time.Now().Add(min(left, busyFor))
}

func (f *wornFile) isBusy() bool { return time.Now().Before(f.busyUntil) }

// A pass is one way through a file.
type pass struct {
	ino     file.Ino
	at      int64
	extents int // before at
	done    bool

	busy      bool // the file, as of this turn
	postponed bool // a stretch was left only because of that, of full stores or of debt
	full      bool // the stores have refused a copy

	first      bool  // of this leader; it never pauses
	inDebt     bool  // the file's credit is negative, as of this turn
	spentBytes int64 // of that credit, in this turn
	paused     bool
}

func (w *wornFiles) init() {
	w.kick, w.files, w.ahead = make(chan struct{}, 1), map[file.Ino]*wornFile{}, map[file.Ino]bool{}
	w.postponed = map[file.Ino]*wornFile{}
}

func (w *wornFiles) note(ino file.Ino, pieces int, bytes, allocated int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f := w.files[ino]
	if f == nil {
		if bytes >= allocated || !w.roomLocked() { // most files are written in one go
			return
		}
		f = &wornFile{allocated: allocated}
		w.files[ino] = f
	}
	freed := max(0, f.allocated+bytes-allocated)
	f.punched += max(0, f.allocated-allocated)
	f.pieces, f.freed, f.allocated = f.pieces+pieces, f.freed+freed, allocated
	f.overwritten(freed)
	f.creditBytes += max(bytes, freed, int64(pieces)*pieceCreditBytes)
	if f.passing && f.freed > max(allocated, aheadBytes) {
		w.ahead[ino] = true
	}
	w.considerLocked(ino, f)
}

func (w *wornFiles) roomLocked() bool {
	if len(w.files) < maxWorn {
		return true
	}
	for ino, f := range w.files { // any one
		if !f.passing {
			delete(w.files, ino)
			delete(w.postponed, ino)
		}
		return !f.passing
	}
	return false
}

// considerLocked begins a pass if one is due, or continues one that is paused.
func (w *wornFiles) considerLocked(ino file.Ino, f *wornFile) {
	if f.paused != nil {
		if f.creditBytes >= 0 {
			w.resumeLocked(f)
		}
		return
	}
	if f.passing || f.pieces < max(worthJoints, f.extents/wearShare) && f.freed < max(wearShare*worthDead, f.allocated/wearShare) {
		return
	}
	w.beginLocked(ino, f)
}

func (w *wornFiles) resumeLocked(f *wornFile) {
	w.queue = append(w.queue, *f.paused)
	f.paused, f.passing = nil, true
	chans.Wake(w.kick)
}

func (w *wornFiles) beginLocked(ino file.Ino, f *wornFile) {
	delete(w.postponed, ino)
	// Saved credit would all be spent between two backups. That of holes remains, so that deleting frees space, and
	// that of overwrites with which the last pass did not keep up.
	f.creditBytes = min(f.creditBytes, max(f.punched, f.freed-f.allocated/wearShare))
	f.pieces, f.freed, f.punched, f.passing = 0, 0, 0, true
	w.queue = append(w.queue, pass{ino: ino, first: !f.passed})
	chans.Wake(w.kick)
}

// next waits for a pass whose turn it is; turned must follow.
func (w *wornFiles) next(ctx context.Context) (_ pass, ok bool) {
	for ctx.Err() == nil {
		w.mu.Lock()
		w.reviewLocked()
		w.retryLocked()
		if len(w.queue) > 0 {
			p := w.queue[0]
			f := w.files[p.ino]
			p.busy, p.inDebt, p.spentBytes, p.paused = f.isBusy(), f.creditBytes < 0, 0, false
			w.queue = w.queue[1:]
			w.mu.Unlock()
			return p, true
		}
		var review <-chan time.Time
		if len(w.postponed) > 0 {
			review = time.After(busyFor)
		} else if !w.resumeAt.IsZero() {
			review = time.After(time.Until(w.resumeAt))
		}
		var retry <-chan time.Time
		if w.failing != 0 {
			retry = time.After(time.Until(w.retryAt))
		}
		w.mu.Unlock()
		select {
		case <-review:
		case <-retry:
		case <-w.kick:
		case <-ctx.Done():
		}
	}
	return pass{}, false
}

// reviewLocked begins a pass for each postponed file that is no longer busy, and gives paused ones their turn.
func (w *wornFiles) reviewLocked() {
	if !w.resumeAt.IsZero() && !time.Now().Before(w.resumeAt) {
		w.resumeAt = time.Time{}
		for _, f := range w.files {
			if f.paused != nil {
				w.resumeLocked(f)
			}
		}
	}
	if time.Since(w.reviewed) < busyFor {
		return
	}
	w.reviewed = time.Now()
	for ino, f := range w.postponed {
		if !f.isBusy() {
			w.beginLocked(ino, f)
		}
	}
}

// retryLocked begins a pass for the failing file if that is due.
func (w *wornFiles) retryLocked() {
	if w.failing == 0 || time.Now().Before(w.retryAt) {
		return
	}
	w.retryAt = time.Now().Add(retryFailedAfter)
	f := w.files[w.failing]
	if f == nil { // it has made room for another
		f = &wornFile{}
		w.files[w.failing] = f
	}
	if !f.passing && f.paused == nil {
		w.beginLocked(w.failing, f)
	}
}

// noteOutcome takes in the error of a turn, and tells whether it decides the alert. The success of other files, or of a
// file's first stretches, must not hide a failure.
func (w *wornFiles) noteOutcome(p pass, err error) (decides bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case err != nil && w.failing == 0:
		w.failing, w.retryAt = p.ino, time.Now().Add(retryFailedAfter)
	case err == nil && w.failing == p.ino && (p.done || p.paused):
		w.failing = 0
	}
	return err != nil || w.failing == 0
}

// turned takes in how far a pass has come, and tells whether some writer is ahead.
func (w *wornFiles) turned(p pass) (hurry bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f := w.files[p.ino]
	f.creditBytes -= p.spentBytes
	switch {
	case p.done:
		f.passing, f.passed, f.extents = false, true, p.extents
		delete(w.ahead, p.ino)
		if p.postponed {
			w.postponed[p.ino] = f
		}
		w.considerLocked(p.ino, f)
	case p.paused: // it has kept up with the writer, and the next pass stays due if it was
		f.passing, f.paused, f.freed = false, &p, min(f.freed, f.allocated/wearShare)
		if w.resumeAt.IsZero() {
			w.resumeAt = time.Now().Add(pausedFor)
		}
		delete(w.ahead, p.ino)
		w.considerLocked(p.ino, f)
	default:
		w.queue = append(w.queue, p)
	}
	return len(w.ahead) > 0
}

func (w *wornFiles) isAhead(ino file.Ino) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.ahead[ino]
}
