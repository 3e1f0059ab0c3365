package meta

import (
	"fmt"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// votersLocked gives the voters of a group as its leader reports them, and those of them that could be part of a
// majority now. Both are empty without a leader.
func (t *term) votersLocked(v *view, g dc.GroupID) (all, working []dc.NodeID) {
	leader, r := t.leaderLocked(g)
	for _, m := range r.GetMembers() {
		id := dc.NodeID(m.Node)
		if !m.Voter {
			continue
		}
		all = append(all, id)
		healthy := t.healthLocked(g, id, r) == "ok" && !t.deniesVotingLocked(g, id)
		if n := v.node(id); healthy && !n.removed && !n.full && v.reachable(id, leader) {
			working = append(working, id)
		}
	}
	return all, working
}

// toleranceLocked tells how many more nodes may fail, whichever they are, before a group loses its majority or a block
// with the default number of copies has none. It is a lower bound: two nodes that are down are assumed to share blocks.
func (t *term) toleranceLocked(v *view) *dcpb.Tolerance {
	least, reason := largeReplicas, ""
	lower := func(failures int, format string, args ...any) {
		if failures < least {
			least, reason = failures, fmt.Sprintf(format, args...)
		}
	}
	missing := 0
	for _, g := range v.groups {
		if all, working := t.votersLocked(v, g.id); g.leader == 0 {
			lower(-1, "group %s has no leader", g.name)
		} else {
			lower(len(working)-len(all)/2-1, "%d of %d replicas of group %s work", len(working), len(all), g.name)
		}
		_, r := t.leaderLocked(g.id)
		missing = max(missing, int(r.GetMissingCopies()))
	}
	down := 0 // the leaders of data groups learn of these only seconds later
	for _, n := range v.nodes {
		b := t.beats[n.id]
		down += btoi(n.member() && !n.up && !n.dead && b != nil && b.req.Blocks > 0)
	}
	copies := max(file.Replicas-max(missing, down), 0)
	if least > 0 {
		lower(copies-1, "blocks of /dc/data may have %d of %d copies on nodes that are up", copies, file.Replicas)
	}
	return &dcpb.Tolerance{Failures: new(uint32(max(least, 0))), Reason: reason}
}
