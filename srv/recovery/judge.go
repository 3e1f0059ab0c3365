package recovery

import (
	"cmp"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/recovery/recoverypb"
	"missingos/storage"
)

// An Outcome is what a recovery means for a group.
type Outcome string

// The outcomes.
const (
	// Safe is a group whose survivors can elect a leader. It is not changed, and loses nothing.
	Safe Outcome = "safe"
	// MayLoseWrites is a group that goes on from its most advanced replica.
	MayLoseWrites Outcome = "may lose writes"
	// Lost is a group of which no survivor has a usable replica. It begins empty.
	Lost Outcome = "lost"
)

// A group is a Raft group as the survivors have it.
type group struct {
	*dcpb.MetaMapGroup
	replicas []*recoverypb.Replica // by node
	outcome  Outcome
	best     *recoverypb.Replica // the most advanced usable one, or nil
	state    storage.Reader      // of best, or empty

	changes []storage.Change
	holds   []string // what is lost with it
}

func (g *group) forced() bool { return g.outcome != Safe }

// judge decides what becomes of a group. survives tells whether a node is a survivor.
func (g *group) judge(survives func(dc.NodeID) bool) {
	g.best = mostAdvanced(g.replicas)
	begun := slices.ContainsFunc(g.replicas, func(r *recoverypb.Replica) bool { return r.Last.Index > 0 })
	switch {
	case slices.ContainsFunc(g.replicas, g.canLead), !begun && g.Bootstrap != 0 && survives(dc.NodeID(g.Bootstrap)):
		g.outcome = Safe
	case g.best != nil:
		g.outcome = MayLoseWrites
	default:
		g.outcome = Lost
	}
}

// canLead tells whether c leads, or the survivors would elect it. Raft then loses nothing that was committed, however
// old c's configuration is. If that holds for no replica, none can become a second leader beside a forced one.
func (g *group) canLead(c *recoverypb.Replica) bool {
	votes, voter := 0, false
	for _, r := range g.replicas {
		listed := slices.ContainsFunc(c.Voters, func(v *recoverypb.Voter) bool {
			return v.Node == r.Id.Node && v.Incarnation == r.Id.Incarnation
		})
		if listed && r.Last.Index > 0 && compareLogs(r.Last, c.Last) <= 0 {
			votes, voter = votes+1, voter || r == c
		}
	}
	return c.Leader == c.Id.Node || voter && votes > len(c.Voters)/2
}

// compareLogs orders the ends of two logs as an election does.
func compareLogs(a, b *recoverypb.Position) int {
	return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Index, b.Index))
}

// mostAdvanced chooses as an election would, among the replicas that have all that any has applied. Without a majority
// the log with the latest term need not have that: it may end with entries of a deposed leader.
func mostAdvanced(replicas []*recoverypb.Replica) (best *recoverypb.Replica) {
	usable := slices.DeleteFunc(slices.Clone(replicas), func(r *recoverypb.Replica) bool {
		return r.Damage != "" || end(r).Index == 0
	})
	committed := &recoverypb.Position{}
	for _, r := range usable {
		if r.Applied.Index > committed.Index {
			committed = r.Applied
		}
	}
	for _, r := range usable {
		if hasEntry(r, committed) && (best == nil || compareLogs(end(r), end(best)) > 0) {
			best = r
		}
	}
	return best
}

// end gives the last entry that a replica's state will have.
func end(r *recoverypb.Replica) *recoverypb.Position {
	if len(r.Tail) > 0 {
		return r.Tail[len(r.Tail)-1]
	}
	return r.Applied
}

func hasEntry(r *recoverypb.Replica, committed *recoverypb.Position) bool {
	if committed.Index <= r.Applied.Index {
		return true
	}
	for _, last := range r.Tail {
		if committed.Index <= last.Index {
			return committed.Term == last.Term
		}
	}
	return false
}

// beyond gives a position after everything that the replicas have, and after the index floor. All others then take the
// forced replica's state as a snapshot.
func (g *group) beyond(floor uint64) *recoverypb.Position {
	p := &recoverypb.Position{Index: floor}
	for _, r := range g.replicas {
		p.Index = max(p.Index, r.Last.Index, r.Applied.GetIndex())
		p.Term = max(p.Term, r.Term, r.Applied.GetTerm())
	}
	return &recoverypb.Position{Index: p.Index + 1, Term: p.Term + 1}
}
