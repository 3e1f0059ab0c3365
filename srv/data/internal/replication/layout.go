package replication

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/machine/data"
)

// A copyCount is how many copies a block has, and how many its layout asks for.
type copyCount struct{ has, wanted int }

// byCopies gives the counts for status, fewest copies first, in a cluster in which so many nodes are to stay.
func (s *counts) byCopies(staying int) []*dcpb.DataCopies {
	all := map[int]*dcpb.DataCopies{}
	for n, blocks := range s.copies {
		if blocks == 0 {
			continue
		}
		sum := cmp.Or(all[n.has], &dcpb.DataCopies{Copies: uint32(n.has)})
		all[n.has], sum.Blocks = sum, sum.Blocks+blocks
		if n.wanted == file.Replicas {
			continue
		}
		if sum.Custom += blocks; n.has < min(n.wanted, staying) {
			sum.CustomFew += blocks
		}
	}
	return slices.SortedFunc(maps.Values(all), func(a, b *dcpb.DataCopies) int {
		return cmp.Compare(a.Copies, b.Copies)
	})
}

// hearWanted has a block looked at whose number of copies may be wrong.
func (c *Manager) hearWanted(w data.CopiesWanted) {
	if w.New && w.Has < w.Wanted && w.Has >= c.view.Load().open { // no other node could take one
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.noteLocked(w.Block, 0); !w.New {
		c.recountSoonLocked()
	}
}

// recountSoonLocked brings status up to date, with scans that take at most a hundredth of the time.
func (c *Manager) recountSoonLocked() { c.recountAfterLocked(0) }

func (c *Manager) recountAfterLocked(d time.Duration) {
	c.dueAfterLocked(max(d, c.cfg.Every/2, 100*c.status.countTook))
}

// withoutSurplus gives a block's nodes without those of keep that are not needed.
func (c *Manager) withoutSurplus(h held, keep []dc.NodeID) []dc.NodeID {
	nodes := h.Nodes
	for len(keep) > h.Layout.Replicas() {
		n := c.worst(keep)
		keep, nodes = drop(keep, n), drop(nodes, n)
	}
	return nodes
}

// shrink has t give up all copies but those on nodes. If fewer than the default are to remain, one of them fetches the
// block first. That makes it read and sync its copy, and replace a damaged one while there are others.
func (c *Manager) shrink(t task, h held, nodes []dc.NodeID) task {
	t.class, t.now = classSurplus, nodes
	if !h.Layout.Reduced() {
		return t
	}
	for _, n := range nodes {
		if slices.Contains(h.up, n) && (t.target == 0 || c.members[t.target].Drain) {
			t.target = n
		}
	}
	return t
}
