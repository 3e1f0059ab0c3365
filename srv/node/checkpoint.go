package node

import (
	"context"
	"time"

	"missingos/srv/dc"
)

// metaQuiet is how long the replica of meta must be unchanged before it is checkpointed. Comparisons and backups read
// the state after an entry that they have just committed, which a checkpoint could discard.
const metaQuiet = 5 * time.Second

// checkpointMeta makes changes of this node's replica of meta durable, until ctx ends. After a power cut a replica
// stays at its last checkpoint until its group has a quorum. That quorum may need a node whose certificate only this
// replica can renew, for which it must have the node's key and the present authority. Raft's own checkpoints come after
// thousands of entries, which meta may not see in years.
func (n *Node) checkpointMeta(ctx context.Context) {
	var before dc.Index
	every(ctx, metaQuiet, func() {
		m, ok := n.replicas.member(dc.MetaGroup)
		if !ok {
			return
		}
		applied := m.shard.Applied()
		due := applied == before && applied > m.shard.Durable().Index
		before = applied
		if !due || m.right() != nil || n.space.isFull() || descriptorShortage(descriptorReserve) != "" {
			return // a checkpoint that fails stops the shard
		}
		err := m.shard.Checkpoint()
		n.reportReplica(ctx, m.id, "take a checkpoint", err)
		if err != nil {
			n.log.Info("cannot checkpoint the replica of meta", "err", err)
		}
	})
}
