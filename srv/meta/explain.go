package meta

import (
	"fmt"
	"slices"
	"strings"

	"missingos/srv/dc"
)

// name is what people call a node.
func (v *view) name(id dc.NodeID) string {
	if n := v.node(id); n.name != "" {
		return n.name
	}
	return id.String()
}

func (v *view) names(ids []dc.NodeID) string {
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = v.name(id)
	}
	return strings.Join(names, ", ")
}

// reasons explains why a group is as it is where that is not what one would expect.
func (v *view) reasons(g viewGroup, held map[dc.NodeID]int) []string {
	var all []string
	say := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	if g.leader == 0 {
		say("no node reports that it leads the group: it cannot change or serve requests until one does")
	}
	if want := v.want(g); len(g.desired) < want {
		say("%d of %d replicas: no other node is up, not draining and has free space", len(g.desired), want)
	}
	for _, id := range g.desired {
		n := v.node(id)
		other := false
		if n.dead || n.drain {
			_, other = v.best(without(g.desired, id), held, id)
		}
		switch {
		case n.dead && !other:
			say("%s is dead, and no other node is available to replace it", n.name)
		case !n.up && !n.dead:
			say("%s is not responding; it is replaced when it has been silent for the grace period (--dead-after)",
				n.name)
		case n.up && !v.reachable(id, g.leader):
			say("%s is unreachable or slow for %s: it is given no leadership", n.name, v.names(v.faultyFrom[id]))
		case n.full:
			say("%s is full: it leads and takes entries only if too few others have space", n.name)
		case n.drain && !other:
			say("%s is draining, and no other node is available to take its replica", n.name)
		case n.drain && !g.settled:
			say("%s is draining: its replica moves when all others have caught up", n.name)
		}
	}
	if s := v.shared(g.desired); s != (sharing{}) && v.labelled() {
		say("%s", v.sharedText(g))
	}
	switch {
	case g.pinned && g.prefer != 0:
		say("placed by `dcctl group move`, %s to lead: it moves only if it must; --auto restores automatic placement",
			v.name(g.prefer))
	case g.pinned:
		say("placed by `dcctl group move`: it moves only if it must; --auto restores automatic placement")
	case g.prefer != 0:
		say("%s was chosen to lead by `dcctl group move`; --auto restores automatic placement", v.name(g.prefer))
	}
	return all
}

// labelled tells whether the nodes differ in zone or rack at all.
func (v *view) labelled() bool {
	if v.differ == nil {
		v.differ = new(slices.ContainsFunc(v.nodes, func(n viewNode) bool {
			return n.member() && (n.zone != v.nodes[0].zone || n.rack != v.nodes[0].rack)
		}))
	}
	return *v.differ
}

// sharedText says which replicas one failure takes together.
func (v *view) sharedText(g viewGroup) string {
	var pairs []string
	for i, a := range g.desired {
		for _, b := range g.desired[:i] {
			x, y := v.node(b), v.node(a)
			switch {
			case x.zone != y.zone:
			case x.rack == y.rack:
				pairs = append(pairs, fmt.Sprintf("%s and %s share rack %q of zone %q", x.name, y.name, x.rack, x.zone))
			default:
				pairs = append(pairs, fmt.Sprintf("%s and %s share zone %q", x.name, y.name, x.zone))
			}
		}
	}
	return strings.Join(pairs, "; ")
}
