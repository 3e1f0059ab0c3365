package job

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
	"missingos/storage/command"
)

const leaseCheck = 250 * time.Millisecond // the leader looks for leases that have ended no more often

// A lease is of a live node. It lasts ttl from renewed.
type lease struct {
	epoch   uint64
	ttl     time.Duration
	renewed time.Time
	heard   time.Time // when its last heartbeat came; zero if none has in this term
	ordered time.Time // when it was last told something new
	began   time.Time // when this term learned of it
	calling bool      // the leader is calling the node to renew it
	ending  bool      // its end is proposed: the node must not be told that it has what another is about to get
}

// noteLocked gives a full lease to a node that has become live, or whose daemon goes or comes.
func (t *term) noteLocked(n *work.Node) {
	ttl := dc.SessionTTL
	if n.Restarting {
		ttl = dc.JobRestartLease
	}
	if l, now := t.leases[n.Id], time.Now(); !n.Live {
		delete(t.leases, n.Id)
	} else if l == nil || l.epoch != n.Epoch {
		t.leases[n.Id] = &lease{epoch: n.Epoch, ttl: ttl, renewed: now, began: now}
	} else if l.ttl != ttl {
		l.ttl, l.renewed, l.heard = ttl, now, now // its services stay listed until its first heartbeat
	}
}

func (t *term) leaseLocked(node, epoch uint64) (*lease, error) {
	if l := t.leases[node]; l != nil && l.epoch == epoch && !l.ending {
		return l, nil
	}
	return nil, dc.Errorf(dc.Stale, "job.sync", dc.NodeID(node).String(), "the lease under epoch %d has ended", epoch)
}

func (t *term) endLeases(ctx context.Context) {
	for ctx.Err() == nil {
		gone, next := t.overdue()
		if len(gone) > 0 {
			t.cfg.Log.Warn("nodes are lost, and so are their tasks",
				"nodes", len(gone), "first", dc.NodeID(gone[0].Id).String())
			_, _ = t.insist(ctx, expiry(gone...))
		}
		retry.Sleep(ctx, max(next, leaseCheck))
	}
}

func expiry(nodes ...*work.Node) *command.JobsCommand {
	return &command.JobsCommand{Op: &command.JobsCommand_Expire{Expire: &command.JobsExpire{Nodes: nodes}}}
}

// overdue marks leases that have ended, and tells in how long the next can.
func (t *term) overdue() (gone []*work.Node, next time.Duration) {
	now := time.Now()
	t.lock()
	defer t.mu.Unlock()
	next = dc.SessionTTL
	for node, l := range t.leases {
		left := l.ttl - now.Sub(l.renewed)
		if next = min(next, left); left < 0 && len(gone) < dc.MaxPlanSteps {
			l.ending = true
			gone = append(gone, &work.Node{Id: node, Epoch: l.epoch})
		}
	}
	return gone, next
}
