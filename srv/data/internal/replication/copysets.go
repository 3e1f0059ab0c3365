package replication

import (
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A copyset is three nodes that have all copies of some block (Cidon et al., USENIX ATC 2013). The more of them there
// are, the likelier it is that three failures lose data. Writers keep their number low by using few peers, and repair
// and balancing must not undo that.
const (
	// enoughCopysets, for each node, are half of those that a writer makes. With fewer, keeping to them would leave a
	// repair to a few nodes.
	enoughCopysets = 60
	maxPairs       = 1 << 18 // that are remembered
	maxThirds      = 32      // of one pair
)

type nodePair [2]dc.NodeID

func pairOf(a, b dc.NodeID) nodePair { return nodePair{min(a, b), max(a, b)} }

// copysets are those that a leader has seen. It never forgets one, since they only guide choices.
type copysets struct {
	thirds  map[nodePair][]dc.NodeID // only appended to
	entries int                      // three for each set
}

func (s *copysets) add(a, b, c dc.NodeID) {
	if s.thirds == nil {
		s.thirds = map[nodePair][]dc.NodeID{}
	}
	for range 3 {
		p := pairOf(a, b)
		known := s.thirds[p]
		if !slices.Contains(known, c) && len(known) < maxThirds && len(s.thirds) < maxPairs {
			s.thirds[p] = append(known, c)
			s.entries++
		}
		a, b, c = b, c, a
	}
}

// thirdsOf gives the nodes that form a copyset with two others. It returns false if new copysets need not be avoided.
func (c *Manager) thirdsOf(others []dc.NodeID) ([]dc.NodeID, bool) {
	x := &c.index
	x.mu.Lock()
	defer x.mu.Unlock()
	if len(others) != file.Replicas-1 || x.copysets.entries < 3*enoughCopysets*c.view.Load().open {
		return nil, false
	}
	return x.copysets.thirds[pairOf(others[0], others[1])], true
}

// affinity is the score of rendezvous hashing, by which all groups choose the same new third node for a pair.
func (p nodePair) affinity(n dc.NodeID) uint64 {
	var x uint64
	for _, id := range []dc.NodeID{p[0], p[1], n, 0} {
		x = (x ^ x>>29 ^ uint64(id)) * 0x9e3779b97f4a7c15
	}
	return x
}
