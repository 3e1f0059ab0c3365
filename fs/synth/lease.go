package synth

import (
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/leaseclock"
)

// SetLease says until when the task of a connection may make changes, as a time since boot. It matters only for a
// [Guest] that outlives its lease; any other is dead by then.
func (d *Door) SetLease(deadline time.Duration) { d.lease.Store(int64(deadline)) }

// RefuseChanges refuses all further changes of the connection's task, which has lost something and is being killed.
func (d *Door) RefuseChanges() { d.taskLost.Store(true) }

// checkLease refuses a task without a lease whatever includes writing.
func (d *Door) checkLease(want dc.Right) error {
	if want&dc.MayWrite != 0 && d.taskLost.Load() {
		return dc.Errorf(dc.Stale, "", "", "the task has lost a lock or a file with its node's daemon, and is being ended")
	}
	if d.guest == nil || !d.guest.OutlivesLease || want&dc.MayWrite == 0 ||
		leaseclock.Now() < time.Duration(d.lease.Load()) {
		return nil
	}
	return ErrNoLease
}

// ErrNoLease refuses a change by a task that has outlived its lease.
var ErrNoLease = dc.Errorf(dc.Unavailable, "", "",
	"the node's lease has ended, so the task cannot change /dc until the node is back in the cluster")
