package lockfs

import (
	"missingos/fs/locktable"
	"missingos/fs/synth"
)

var _ synth.LockReporter = (*handle)(nil)

// WantedLock implements synth.LockReporter. It leaves out the owner, because here even one process waits for itself if
// it has opened the file twice.
func (h *handle) WantedLock(l locktable.Lock) synth.ClusterLock {
	l.Owner = 0
	return synth.ClusterLock{ID: synth.LockID{Name: h.path}, Lock: l}
}

// HeldLocks implements synth.LockReporter. It reports nothing during a conversion, which may have given the lock up.
func (h *handle) HeldLocks() []synth.ClusterLock {
	h.mu.Lock()
	defer h.mu.Unlock()
	if x := h.leases[h.last.Owner]; x == nil || x.Err() != nil || len(h.turn) == 0 {
		return nil
	}
	return []synth.ClusterLock{h.WantedLock(h.last)}
}
