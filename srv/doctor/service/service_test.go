package service

import (
	"testing"

	"missingos/srv/dc"
	"missingos/srv/tree"
)

func TestEveryNodeCallsAndIsCalledByAsManyOthers(t *testing.T) {
	for _, size := range []int{1, 2, 3, maxPeers + 1, maxPeers + 2, 1000} {
		members := make([]tree.Member, size)
		for i := range members {
			members[i].ID = dc.NodeID(2*i + 1)
		}
		want := min(size-1, maxPeers)
		callers := map[dc.NodeID]map[dc.NodeID]bool{}
		for _, m := range members {
			callers[m.ID] = map[dc.NodeID]bool{}
		}
		for _, m := range members {
			peers := choosePeers(members, m.ID, maxPeers)
			if peers == nil || len(peers) != want {
				t.Fatalf("of %d nodes, %s calls %v, want %d", size, m.ID, peers, want)
			}
			for _, p := range peers {
				callers[p.ID][m.ID] = true
			}
		}
		for id, from := range callers {
			if len(from) != want || from[id] {
				t.Fatalf("of %d nodes, %s is called by %v, want %d others", size, id, from, want)
			}
		}
	}
}
