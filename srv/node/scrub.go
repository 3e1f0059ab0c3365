package node

import (
	"cmp"
	"context"

	"missingos/srv/dc"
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
			if err := m.shard.Scrub(ctx); err != nil && ctx.Err() == nil && dc.KindOf(err) != dc.Corrupt {
				n.log.Info("cannot scrub a replica", "group", m.id.String(), "err", err)
			}
		}
	})
}
