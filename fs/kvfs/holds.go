package kvfs

import (
	"missingos/fs/locktable"
	"missingos/fs/synth"
)

var _ synth.LockReporter = (*handle)(nil)

// WantedLock implements synth.LockReporter.
func (h *lockHandle) WantedLock(l locktable.Lock) synth.ClusterLock {
	return synth.ClusterLock{ID: synth.LockID{Name: leaseID{h.row, l.Flock}.name(), RowKey: h.row.key}, Lock: l}
}

// HeldLocks implements synth.LockReporter. The local table also has locks that still wait for another node.
func (h *lockHandle) HeldLocks() (held []synth.ClusterLock) {
	if !h.locked.Load() || h.lost() != nil {
		return nil
	}
	local := append(h.locks.local.Held(h.row, false), h.locks.local.Held(h.row, true)...)
	h.locks.mu.Lock()
	defer h.locks.mu.Unlock()
	for _, l := range local {
		if x := h.locks.leases[leaseID{h.row, l.Flock}]; x != nil {
			if o := x.holders[l.Owner]; o.handle == h && o.lease != nil {
				l.Exclusive = l.Exclusive && o.exclusive
				held = append(held, h.WantedLock(l))
			}
		}
	}
	return held
}
