package lease

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A node with file.ClaimStores has stores in its kernel that the file's next user must see. No other node has a lease
// on that file, so each comes here first (docs/design/mount.md#stores-under-a-lock).

// claimStores grants file.ClaimStores, and revokes the other nodes' leases. It returns dc.Again if one of them has a
// claim, and serial 0 if the connection has lapsed.
func (c *Conn) claimStores(ctx context.Context, node dc.NodeID, ino file.Ino) (serial uint64, err error) {
	t := c.table
	if err := t.AwaitReclaims(ctx); err != nil {
		return 0, err
	}
	t.mu.Lock()
	if t.othersLocked(node, ino) != 0 {
		t.mu.Unlock()
		return 0, dc.Errorf(dc.Again, "claim", ino.String(), "another node uses the file")
	}
	serial, err = c.grantLocked(node, ino, file.ClaimStores)
	c.revokeOthersLocked(ino)
	t.mu.Unlock()
	if err != nil {
		return 0, err
	}
	if err := t.Settle(ctx, ino); err != nil {
		return 0, err
	}
	return serial, t.Lasts()
}

// revokeOthersLocked leaves a change pending until no other connection has a lease on ino.
func (c *Conn) revokeOthersLocked(ino file.Ino) {
	t := c.table
	others := slices.DeleteFunc(slices.Clone(t.held[ino]), func(o *Conn) bool { return o == c })
	if len(others) == 0 {
		return
	}
	revocation := &change{inos: []file.Ino{ino}, done: make(chan struct{})}
	t.markLocked(revocation)
	for _, other := range others {
		other.revokeLocked(ino, revocation)
	}
}

// claimLocks grants file.ClaimLocks once no other node has file.ClaimStores, also from an earlier leader. It does not
// queue behind other requests, since the holder may need a claim in order to publish.
func (c *Conn) claimLocks(ctx context.Context, node dc.NodeID, ino file.Ino) (serial uint64, _ error) {
	t := c.table
	if err := t.AwaitReclaims(ctx); err != nil {
		return 0, err
	}
	for {
		t.mu.Lock()
		if t.othersLocked(node, ino)&file.ClaimStores == 0 {
			defer t.mu.Unlock()
			return c.grantLocked(node, ino, file.ClaimLocks)
		}
		t.mu.Unlock()
		if err := t.recall(ctx, node, ino, file.ClaimStores); err != nil { // its holder waits a while before it refuses
			return 0, err
		}
	}
}

// BeforeRead asks another node for the stores that it has postponed. A reader without a lock goes on if they cannot be
// published, as on a full cluster, and gets no lease.
func BeforeRead(ctx context.Context, t *Table, node dc.NodeID, ino file.Ino) {
	t.mu.Lock()
	postponed := t.othersLocked(node, ino)&file.ClaimStores != 0 && !t.followsChangeLocked(node, ino)
	t.mu.Unlock()
	if !postponed {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, t.ttl)
	defer cancel()
	_ = t.recall(ctx, node, ino, file.ClaimStores) // the read finds out if the term has ended
}

// followsChangeLocked tells that a change waits for a node to read the file again. That change may be the very commit
// for which a recall of the stores would wait.
func (t *Table) followsChangeLocked(node dc.NodeID, ino file.Ino) bool {
	for _, h := range t.holdersLocked(ino) {
		if h.conn.claims.node != node {
			continue
		}
		for _, w := range h.conn.claims.awaiting {
			if w.recall.Ino == ino && w.recall.Modes == file.ClaimCache {
				return true
			}
		}
	}
	return false
}

// lacksStoresLocked tells whether another connection has file.ClaimStores.
func (c *Conn) lacksStoresLocked(ino file.Ino) bool {
	return slices.ContainsFunc(c.table.holdersLocked(ino), func(h *claim) bool {
		return h.conn != c && h.modes&file.ClaimStores != 0
	})
}
