package datafs

import (
	"sync"
	"sync/atomic"
	"time"

	"missingos/fs/datafs/internal/kernelcache"
)

// activity tells whether a file is being written on this node. Meanwhile no kernel caches its attributes.
type activity struct {
	stirred atomic.Bool
	writing atomic.Int32 // calls that are under way

	mu        sync.Mutex // held while stirred changes, and until the kernels have heard of that
	stirredAt time.Time
}

func (a *activity) stir(tellKernels func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.stirredAt = time.Now(); !a.stirred.Swap(true) {
		tellKernels()
	}
}

// calm undoes stir if all writes are published, and the last is not recent.
func (a *activity) calm(dirtySince func(time.Duration) bool) {
	if !a.stirred.Load() || !a.mu.TryLock() {
		return
	}
	defer a.mu.Unlock()
	if time.Since(a.stirredAt) > kernelcache.KeptMost && a.writing.Load() == 0 && !dirtySince(0) {
		a.stirred.Store(false)
	}
}

// stir comes before a write or a lock.
func (n *inode) stir() { n.activity.stir(func() { n.fs.kernels.Stir(n.ino) }) }

// beginWrite stirs the file until end is called, at least.
func (n *inode) beginWrite() (end func()) {
	n.activity.writing.Add(1)
	n.stir()
	return func() { n.activity.writing.Add(-1) }
}
