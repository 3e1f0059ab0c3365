package replication

import (
	"cmp"
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	fullBelowBytes = 2 * dc.MaxBlockBytes // free above a node's reserve
	enoughCopies   = 2                    // with which a write of a block succeeds
	spaceTimeout   = time.Second
)

// OutOfSpace tells whether too few nodes have room to write a block or, if a write has been refused, whether
// any is full. Heartbeats are seconds old, so they only choose the nodes to ask.
func (c *Manager) OutOfSpace(ctx context.Context, refused bool) bool {
	return slices.ContainsFunc(c.likelyFull(refused), func(n dc.NodeID) bool {
		ctx, cancel := context.WithTimeout(ctx, spaceTimeout)
		defer cancel()
		store, err := c.cfg.Stores.StoreSpace(ctx, n)
		return err == nil && store.Free <= fullBelowBytes
	})
}

func (c *Manager) likelyFull(refused bool) (nodes []dc.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	usable := 0
	for n, state := range c.nodes {
		if !refused && c.usableLocked(n) {
			if usable++; usable == enoughCopies {
				return nil
			}
		} else if state.known {
			nodes = append(nodes, n)
		}
	}
	slices.SortFunc(nodes, func(a, b dc.NodeID) int { return cmp.Compare(c.nodes[a].Free, c.nodes[b].Free) })
	return nodes[:min(len(nodes), file.Replicas)]
}
