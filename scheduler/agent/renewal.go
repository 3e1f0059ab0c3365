package agent

import (
	"math/rand/v2"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// A renewal is one that the leader has begun. Its time stays in this process, so that a late message cannot be taken
// for a recent one, not even by the next daemon.
type renewal struct {
	ticket uint64
	at     time.Duration
}

// BeginRenewal notes the time and gives a ticket for Renew. It takes the place of sending a heartbeat: the leader
// restarts its own count after it has the ticket, so the node's view of the lease ends first.
func (a *Agent) BeginRenewal() (ticket uint64) {
	r := &renewal{ticket: rand.Uint64(), at: a.cfg.Now()}
	a.renewal.Store(r)
	return r.ticket
}

// Renew lets attempts run for lease, counted from the BeginRenewal that gave the ticket; dc.Stale if that was not the
// last one. It only moves the deadlines of tasks that already have orders.
func (a *Agent) Renew(ticket uint64, lease time.Duration, attempts []*work.Attempt) error {
	r := a.renewal.Load()
	if r == nil || r.ticket != ticket {
		return dc.Errorf(dc.Stale, "job.renew", "", "the ticket is not that of the last renewal")
	}
	deadline := r.at + lease - dc.JobLeaseMargin
	for _, id := range attempts {
		if t := a.find(id.Name()); t != nil {
			t.instruct(func(o *order) {
				if o.al != nil {
					o.deadline = max(o.deadline, deadline)
				}
			})
		}
	}
	return nil
}
