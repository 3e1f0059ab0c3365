package datafs

import (
	"cmp"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/leaseclock"
)

// This file tells whether the holder of a lock is alive (docs/design/locks.md#dead-holders).

const (
	// lockTimeout bounds a lock call that does not wait for the lock. It outlasts any session of a dead node.
	lockTimeout = dc.RestartHold + 2*file.LockExpiry
	// releaseDelay is how long after a close its release is expected. The kernel does not say which close is the last,
	// and lets the process go on or exit before the daemon has read the release.
	releaseDelay = 100 * time.Millisecond
)

// A holderChecker is a [Locker] that asks about a holder before it says that a lock is held.
type holderChecker interface {
	SetLockHolders(ending func(held file.Lock, waited time.Duration) bool)
}

// handleLocks is what a handle keeps for lock calls.
type handleLocks struct {
	closed     atomic.Int64 // when a descriptor of it was last closed, by leaseclock.Now
	failedTry  atomic.Bool  // see noteOutcome
	triedFirst atomic.Bool  // it has tested or tried an exclusive presence lock
	unmapped   atomic.Bool  // it has lost its locks, and nobody had the file mapped afterwards
	noMember   atomic.Bool  // it has locks from a daemon that saved no member, as that of 0.14 never does
	wrote      atomic.Bool  // by write(2), since its last unlock of the whole file
	clashed    atomic.Bool  // see failMappers
	stored     atomic.Bool  // the kernel has written pages back through it, so it was mapped
	peeked     atomic.Bool  // see admitLock

	addressSpace atomic.Pointer[addressSpace] // see lacksMapping
	waitingSince atomic.Pointer[time.Time]    // see awaitReservation
}

// holderEnding tells whether the holder of a lock has ended, or may be about to release it. It does not block.
func (f *FS) holderEnding(held file.Lock, waited time.Duration) bool {
	n := f.open(held.Ino)
	if n == nil {
		return false
	}
	n.mu.Lock()
	h := n.owners[n.allOf(held.Owner, held.Flock)]
	n.mu.Unlock()
	n.lockWanted(held, h)
	switch {
	case h == nil:
		return false
	case h.view.handle(h.number) != h: // its release is publishing its writes
		return true
	case cmp.Or(h.holder.Load(), h.view.task.Load()).Ended():
		return true
	}
	return waited < releaseDelay && leaseclock.Now()-time.Duration(h.closed.Load()) < releaseDelay
}

// setOwner notes through which handle an owner has locked; nil forgets the owner. The caller has n.locking.
func (n *inode) setOwner(all file.Lock, h *handle) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if h == nil {
		delete(n.owners, all)
	} else {
		n.owners[all] = h
	}
}
