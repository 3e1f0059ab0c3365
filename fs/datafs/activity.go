package datafs

import (
	"sync"
	"sync/atomic"
	"time"

	"missingos/fs/datafs/internal/kernelcache"
)

// inodeActivity tells whether a file is being written on this node. Meanwhile no kernel caches its attributes.
type inodeActivity struct {
	stirred atomic.Bool
	writing atomic.Int32 // calls that are under way

	stirring  sync.Mutex // held while stirred changes, and until the kernels have heard of that
	stirredAt time.Time
}

// stir comes before a write or a lock.
func (n *inode) stir() {
	n.stirring.Lock()
	defer n.stirring.Unlock()
	if n.stirredAt = time.Now(); !n.stirred.Swap(true) {
		n.fs.kernels.Stir(n.ino)
	}
}

// beginWrite stirs the file until end is called, at least.
func (n *inode) beginWrite() (end func()) {
	n.writing.Add(1)
	n.stir()
	return func() { n.writing.Add(-1) }
}

// calm undoes stir if all writes are published, and the last is not recent.
func (n *inode) calm() {
	if !n.stirred.Load() || !n.stirring.TryLock() {
		return
	}
	defer n.stirring.Unlock()
	if time.Since(n.stirredAt) > kernelcache.KeptMost && n.writing.Load() == 0 && !n.dirtySince(0) {
		n.stirred.Store(false)
	}
}
