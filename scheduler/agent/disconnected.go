package agent

import (
	"context"
	"slices"
	"time"

	"missingos/scheduler/driver"
	"missingos/srv/dc"
)

// A retirer is a Process that can be stopped after it has outlived its lease, as [driver.Process] can.
type retirer interface{ Retire() }

// outlivesLease tells whether a task's spec has disconnected: keep.
func outlivesLease(p Process) bool { return p.Task() != nil && p.Task().Spec.KeepDisconnected }

// disown ends a task that the leader takes for lost. One that may run twice anyway gets its grace.
func (s *steering) disown() {
	p, ok := s.process.(retirer)
	switch {
	case !ok || !outlivesLease(s.process):
		s.process.Abort()
	case !s.retired:
		s.retired, s.overdue = true, time.After(s.process.Task().Spec.Grace+killPatience)
		p.Retire()
	}
}

// leaseOverdue fires when the shim should have killed the task for a deadline.
func (s *steering) leaseOverdue(deadline time.Duration) <-chan time.Time {
	if outlivesLease(s.process) {
		return nil
	}
	return time.After(deadline - s.agent.cfg.Now() + dc.JobLeaseMargin/2)
}

// awaitRetired holds a new task back while a retired one has its index, or a port that it needs. The leader does not
// know that those still run.
func (a *Agent) awaitRetired(ctx context.Context, next *driver.Task) {
	ports := next.Spec.StaticPorts()
	for _, t := range a.all() {
		p := t.lasting.Load()
		if p == nil || !t.orders().disowned {
			continue
		}
		old := (*p).Task()
		if old.Job == next.Job && old.Attempt.Task == next.Attempt.Task ||
			slices.ContainsFunc(old.Ports, func(port uint32) bool { return slices.Contains(ports, port) }) {
			await(ctx, (*p).Done())
		}
	}
}
