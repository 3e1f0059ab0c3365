package node

import (
	"cmp"
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
)

// scrubReplicas verifies the files of this node's replicas, including followers and hibernated ones.
// A replica that is found damaged has itself rebuilt.
func (n *Node) scrubReplicas(ctx context.Context) {
	if n.cfg.CompareEvery < 0 {
		return
	}
	everyBySize(ctx, cmp.Or(n.cfg.CompareEvery, defaultCompareEvery), func(large bool) {
		for _, m := range n.replicas.all() {
			if ctx.Err() != nil || m.group.Rebuilding() != "" || m.shard.Stats().Large() != large {
				continue
			}
			err := m.shard.Scrub(ctx)
			if err != nil && dc.KindOf(err) == dc.Corrupt { // the replica is rebuilt
				err = nil
			}
			n.reportReplica(ctx, m.id, "scrub its replica", err)
			if err != nil && ctx.Err() == nil {
				n.log.Info("cannot scrub a replica", "group", m.id.String(), "err", err)
			}
		}
	})
}

// reportReplica records the outcome of background work on this node's replica of a group.
func (n *Node) reportReplica(ctx context.Context, g dc.GroupID, what string, err error) {
	unattended.Replicas.ReportOn(ctx, n.log, unattended.Subject{Group: g}, what, err)
}
