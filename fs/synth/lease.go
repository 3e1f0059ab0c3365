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

// checkLease refuses a task without a lease whatever includes writing. thread is the caller.
func (d *Door) checkLease(thread uint32, want dc.Right) error {
	if err := d.hostLease(thread, want).check(); err != nil {
		return err
	}
	if want&dc.MayWrite != 0 && d.taskLost.Load() {
		return dc.Errorf(dc.Stale, "", "", "the task has lost a lock or a file with its node's daemon, and is being ended")
	}
	if d.guest == nil || !d.guest.OutlivesLease || want&dc.MayWrite == 0 ||
		leaseclock.Now() < time.Duration(d.lease.Load()) {
		return nil
	}
	return ErrNoLease
}

// A hostLease tells the deadline of a task without a sandbox. It is nil for a caller that needs no lease.
type hostLease func() time.Duration

func (d *Door) hostLease(thread uint32, want dc.Right) hostLease {
	if want&dc.MayWrite == 0 || d.auth.HostLease == nil || thread == 0 {
		return nil
	}
	return d.auth.HostLease(thread)
}

func (l hostLease) check() error {
	if l != nil && leaseclock.Now() >= l() {
		return ErrNoLease
	}
	return nil
}

// checkLease goes by the opener's task if it has one, since a release names no caller.
func (o *Opener) checkLease(thread uint32) error {
	if o.lease != nil {
		return o.lease.check()
	}
	if o.taskKnown { // each look reads /proc
		thread = 0
	}
	return o.door.checkLease(thread, o.changes)
}

// ErrNoLease refuses a change by a task that has outlived its lease.
var ErrNoLease = dc.Errorf(dc.Unavailable, "", "",
	"the node's lease has ended, so the task cannot change /dc until the node is back in the cluster")
