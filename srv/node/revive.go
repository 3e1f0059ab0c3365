package node

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"time"

	"missingos/srv/dc"
)

const (
	reviveEvery = 10 * time.Second // between looks for replicas that nobody rebuilds
	reviveRest  = 10               // damaged files rest this many times as long as verifying them took
)

// reviveReplicas opens replicas again that could not read their files, have found no replica to be rebuilt from, and
// can read the files now. Without that, a group whose replicas all lost their storage for a moment would never return.
//
// It is as safe as a restart. From the failed read on, such a replica has applied nothing that depends on it, and has
// committed no compaction, so its files are what a kill at that moment would have left. Every read is verified again.
func (n *Node) reviveReplicas(ctx context.Context) {
	period := reviveEvery
	if n.cfg.CompareEvery > 0 {
		period = min(period, n.cfg.CompareEvery)
	}
	due := map[*member]time.Time{} // of the replicas that were waiting at the last look
	closed := map[dc.GroupID]bool{}
	every(ctx, period, func() {
		waiting := map[*member]time.Time{}
		for _, m := range n.replicas.all() {
			if received, _ := m.shard.Receiving(); !m.group.Unreadable() || received.Bytes > 0 {
				continue
			}
			at, waited := due[m]
			if began := time.Now(); waited && began.After(at) {
				if m.shard.Verify(ctx) == nil {
					n.replicas.closeKeepingState(ctx, m)
					closed[m.id] = true
					continue
				}
				at = time.Now().Add(reviveRest * time.Since(began))
			}
			waiting[m] = at
		}
		due = waiting
		n.reopenReplicas(ctx, closed)
	})
}

// reopenReplicas opens the replicas of closed, and leaves in it those that fail.
func (n *Node) reopenReplicas(ctx context.Context, closed map[dc.GroupID]bool) {
	for g := range closed {
		if err := n.reopenReplica(g); err == nil {
			delete(closed, g)
		} else if ctx.Err() == nil {
			n.log.Error("cannot open a replica", "group", g.String(), "err", err)
		}
	}
}

// closeKeepingState closes a replica that waits to be rebuilt, so that it opens with the state that it has.
func (r *replicas) closeKeepingState(ctx context.Context, m *member) {
	r.change.Lock()
	defer r.change.Unlock()
	r.mu.Lock()
	open := r.open[m.id] == m
	if open {
		delete(r.open, m.id)
	}
	r.mu.Unlock()
	if !open {
		return
	}
	r.log.Warn("the files of a damaged replica are intact again: it returns to service", "group", m.id.String())
	abrupt, cancel := context.WithCancel(ctx)
	cancel() // it has no leadership worth handing over
	if err := errors.Join(m.close(abrupt), m.group.KeepState()); err != nil {
		r.log.Warn("replica closed with an error", "group", m.id.String(), "err", err)
	}
}

// reopenReplica opens a replica unless it has been destroyed meanwhile.
func (n *Node) reopenReplica(g dc.GroupID) error {
	rec, known := n.directory.group(g)
	if _, err := os.Stat(n.replicas.path(g)); !known || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return n.replicas.ensure(rec, false)
}
