package node

import (
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// unusableNodes follows, through the replies to heartbeats, which nodes are down and which are full.
type unusableNodes struct {
	cursor     *dcpb.MetaCursor
	down, full []uint64 // sorted; replaced, never changed
}

// update takes a reply and tells whether a list has changed.
func (u *unusableNodes) update(reply *dcpb.MetaHeartbeatReply) bool {
	u.cursor = reply.Cursor
	down, full := reply.DownNodes, reply.FullNodes
	if reply.Partial {
		if len(reply.ChangedNodes) == 0 {
			return false
		}
		slices.Sort(reply.ChangedNodes)
		down = append(without(u.down, reply.ChangedNodes), down...)
		full = append(without(u.full, reply.ChangedNodes), full...)
	}
	slices.Sort(down)
	slices.Sort(full)
	changed := !slices.Equal(down, u.down) || !slices.Equal(full, u.full)
	u.down, u.full = down, full
	return changed
}

// without gives a copy of nodes that lacks those of a sorted list.
func without(nodes, sorted []uint64) []uint64 {
	return slices.DeleteFunc(slices.Clone(nodes), func(n uint64) bool {
		_, found := slices.BinarySearch(sorted, n)
		return found
	})
}

// hearDown notes which nodes meta's leader has not heard of lately; the list is sorted.
func (d *directory) hearDown(nodes []uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.down, d.taking = nodes, nil
}

func (d *directory) isDown(n dc.NodeID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	_, down := slices.BinarySearch(d.down, uint64(n))
	return down
}

// takers lists by id the nodes that new blocks may be given to. What is said to be down may be up by now, so it is left
// out only while there are enough others. Callers share the list until something changes, and must not change it.
func (d *directory) takers() []dc.NodeID {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.taking != nil {
		return d.taking
	}
	all := make([]dc.NodeID, 0, len(d.nodes))
	var down []dc.NodeID
	for id, n := range d.nodes {
		_, silent := slices.BinarySearch(d.down, uint64(id))
		switch {
		case n.Removed || n.Drain || n.Worker:
		case id != d.self && silent:
			down = append(down, id)
		default:
			all = append(all, id)
		}
	}
	if len(all) < file.Replicas {
		all = append(all, down...)
	}
	slices.Sort(all)
	d.taking = slices.Clip(all)
	return d.taking
}
