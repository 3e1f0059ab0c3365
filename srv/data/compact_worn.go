package data

import (
	"context"
	"sync"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
)

// maxWorn is of how many files a leader knows how they were written. Beyond it one that is not due is forgotten.
const maxWorn = 16_384

// wornFiles counts what is written to files, and queues those that are due for a pass.
type wornFiles struct {
	kick chan struct{}

	mu    sync.Mutex
	files map[file.Ino]*wornFile
	queue []pass
	ahead map[file.Ino]bool
}

// A wornFile is what was written to a file since its last pass began.
type wornFile struct {
	pieces    int
	freed     int64 // bytes overwritten or punched out
	allocated int64 // as of the last write
	extents   int   // as the last pass left them
	passing   bool
}

// A pass is one way through a file.
type pass struct {
	ino     file.Ino
	at      int64
	extents int // before at
	done    bool
}

func (w *wornFiles) init() {
	w.kick, w.files, w.ahead = make(chan struct{}, 1), map[file.Ino]*wornFile{}, map[file.Ino]bool{}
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
	f.pieces, f.freed, f.allocated = f.pieces+pieces, f.freed+max(0, f.allocated+bytes-allocated), allocated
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
		}
		return !f.passing
	}
	return false
}

// considerLocked begins a pass if one is due.
func (w *wornFiles) considerLocked(ino file.Ino, f *wornFile) {
	if f.passing || f.pieces < max(worthJoints, f.extents/wearShare) && f.freed < max(wearShare*worthDead, f.allocated/wearShare) {
		return
	}
	f.pieces, f.freed, f.passing = 0, 0, true
	w.queue = append(w.queue, pass{ino: ino})
	chans.Wake(w.kick)
}

// next waits for a pass whose turn it is; turned must follow.
func (w *wornFiles) next(ctx context.Context) (_ pass, ok bool) {
	for ctx.Err() == nil {
		w.mu.Lock()
		if len(w.queue) > 0 {
			p := w.queue[0]
			w.queue = w.queue[1:]
			w.mu.Unlock()
			return p, true
		}
		w.mu.Unlock()
		select {
		case <-w.kick:
		case <-ctx.Done():
		}
	}
	return pass{}, false
}

// turned takes in how far a pass has come, and tells whether some writer is ahead.
func (w *wornFiles) turned(p pass) (hurry bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if f := w.files[p.ino]; p.done {
		f.passing, f.extents = false, p.extents
		delete(w.ahead, p.ino)
		w.considerLocked(p.ino, f)
	} else {
		w.queue = append(w.queue, p)
	}
	return len(w.ahead) > 0
}

func (w *wornFiles) isAhead(ino file.Ino) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.ahead[ino]
}
