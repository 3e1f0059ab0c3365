package synth

import (
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
)

// watchers knows which files inotify(7) watches. It hears only of writes through the inode that it was given, and FUSE
// does not report it. So /proc is searched when a writer is about to get another inode. While that result is in use,
// new watches are recognised by their lookups.
type watchers struct {
	searching sync.Mutex

	mu    sync.Mutex
	inos  map[uint64]bool // some are of other file systems
	until time.Time
	cut   bool // the search has not finished, so any file may be watched
}

// The result of a search is used for a second, or for watchersReuse times as long as the search took.
const watchersReuse = 20

// watch tells whether the file with an inode number may be watched.
func (w *watchers) watch(ino uint64) bool {
	w.searching.Lock()
	defer w.searching.Unlock()
	w.mu.Lock()
	defer w.mu.Unlock()
	if began := time.Now(); began.After(w.until) {
		w.inos, w.until = map[uint64]bool{}, began.Add(time.Hour)
		w.mu.Unlock()
		found, known := caller.WatchedInodes()
		w.mu.Lock()
		w.cut = !known
		for _, watched := range found {
			w.inos[watched] = true
		}
		w.until = time.Now().Add(max(time.Second, watchersReuse*time.Since(began)))
	}
	return w.cut || w.inos[ino]
}

// unsure tells that the search whose result is in use has not finished.
func (w *watchers) unsure() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.cut && time.Now().Before(w.until)
}

// noteLookup comes before a thread's lookup of a file is answered.
func (w *watchers) noteLookup(thread uint32, ino uint64) {
	w.mu.Lock()
	inUse := time.Now().Before(w.until)
	w.mu.Unlock()
	if inUse && caller.CallOf(thread).Is(unix.SYS_INOTIFY_ADD_WATCH) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.inos[ino] = true
	}
}
