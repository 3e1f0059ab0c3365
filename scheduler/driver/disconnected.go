package driver

import (
	"time"

	"missingos/scheduler/driver/shim"
)

// leaseFile has the deadline of a task that outlives its lease. No shim kills such a task, so the next daemon must
// know whether it may still change /dc.
const leaseFile = "lease"

func (p *Process) outlivesLease() bool { return p.KeepFor != 0 }

func (p *Process) saveLease(deadline time.Duration) {
	if p.outlivesLease() {
		_ = writeJSON(p.path(leaseFile), deadline) // a file that was cut stands for a lease that has ended
	}
}

func (p *Process) loadLease() {
	if p.outlivesLease() {
		_ = readJSON(p.path(leaseFile), &p.deadline)
		p.deadline = max(p.deadline, 1) // long ago, whereas a curtailment would replace 0
		p.Task().Lease = p.deadline
	}
}

// Retire stops a task that has outlived its lease and has been replaced. It gets its grace, but no longer changes /dc.
func (p *Process) Retire() {
	p.mu.Lock()
	if p.deadline = -1; p.tracker != nil {
		p.tracker.SetLease(p.deadline)
	}
	p.saveLease(p.deadline)
	p.mu.Unlock()
	p.Freeze(false)
	p.Order(shim.Order{Retire: true})
}
