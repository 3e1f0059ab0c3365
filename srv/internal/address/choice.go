package address

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	pb "missingos/srv/internal/address/addresspb"
	"missingos/srv/tree"
	"missingos/storage/command"
)

// checkTimeout is how long a member has to answer, besides the time of its probe.
const checkTimeout = time.Second

// A candidate is a full member that can hold an address.
type candidate struct {
	tree.Member
	*pb.Fitness
	draining bool
	holds    int // other addresses
}

// compareFaults is negative if clients are better served by a. Only that is a reason to move an address.
func compareFaults(a, b candidate) int {
	if a.draining != b.draining {
		if a.draining {
			return 1
		}
		return -1
	}
	return cmp.Compare(len(a.GetUnready()), len(b.GetUnready()))
}

// bestLocked chooses among the candidates. Of equally fit ones it takes that with the fewest addresses.
func (t *term) bestLocked(all []candidate) (_ candidate, found bool) {
	if len(all) == 0 {
		return candidate{}, false
	}
	holds := map[dc.NodeID]int{}
	for _, p := range t.placements {
		holds[cmp.Or(p.target, p.holder())]++
	}
	for i := range all {
		all[i].draining, all[i].holds = t.drainingLocked(all[i].Member), holds[all[i].ID]
	}
	return slices.MinFunc(all, func(a, b candidate) int {
		return cmp.Or(compareFaults(a, b), cmp.Compare(b.Serving, a.Serving), cmp.Compare(a.holds, b.holds),
			cmp.Compare(a.ID, b.ID))
	}), true
}

func (t *term) drainingLocked(m tree.Member) bool {
	return m.Drain || time.Now().Before(t.leaving[m.ID])
}

// A memberList has the ids of the full members until the map changes, so that a survey does not go through all workers.
type memberList struct {
	mu       sync.Mutex
	ids      []dc.NodeID
	outdated <-chan struct{} // nil before the first use
}

// fullMembers lists those that are not known to be down.
func (t *term) fullMembers() (up []tree.Member) {
	list := &t.members
	list.mu.Lock()
	defer list.mu.Unlock()
	if list.outdated == nil || chans.Closed(list.outdated) {
		list.ids, list.outdated = nil, t.MapChanged()
		for _, m := range t.Directory.Members() {
			if !m.Worker {
				list.ids = append(list.ids, m.ID)
			}
		}
	}
	for _, id := range list.ids {
		if m, _ := t.Directory.Member(id); !m.Down {
			up = append(up, m)
		}
	}
	return up
}

// eligible lists the nodes that may hold an address, or says why there are none.
func (t *term) eligible(p placement) (nodes []tree.Member, why string) {
	name := p.record.Service
	if name == "" {
		return t.fullMembers(), ""
	}
	ready := serviceNodes(p.record, p.service)
	switch {
	case p.service == nil:
		return nil, "the leader of jobs has not listed the service " + name
	case p.service.Gone:
		return nil, "there is no service " + name
	case p.record.ServiceUid != nil && *p.record.ServiceUid != p.service.Uid:
		return nil, fmt.Sprintf("the service %s now belongs to uid %d and not to uid %d; add the address again if "+
			"that is right", name, p.service.Uid, *p.record.ServiceUid)
	case len(ready) == 0:
		return nil, fmt.Sprintf("the service %s has no ready task with a port", name)
	}
	nodes = slices.DeleteFunc(t.fullMembers(), func(m tree.Member) bool { return !slices.Contains(ready, m.Name) })
	if len(nodes) == 0 {
		return nil, fmt.Sprintf("the service %s has no ready task on a full member", name)
	}
	return nodes, ""
}

func without(nodes []tree.Member, id dc.NodeID) []tree.Member {
	return slices.DeleteFunc(nodes, func(m tree.Member) bool { return m.ID == id })
}

// survey asks nodes whether they can hold an address. If none can, it says why.
func (t *term) survey(ctx context.Context, nodes []tree.Member, a *command.MetaAddress, probe pb.CheckRequest_Probe,
) (all []candidate, why string) {
	all, conflict, unusable := t.ask(ctx, nodes, a, probe)
	if conflict != "" {
		return nil, conflict
	}
	return all, unusable
}

// ask is survey with the two reasons apart. A conflict that one node has found holds for all.
func (t *term) ask(ctx context.Context, nodes []tree.Member, a *command.MetaAddress, probe pb.CheckRequest_Probe,
) (all []candidate, conflict, unusable string) {
	var answers map[dc.NodeID]*pb.Fitness
	if len(nodes) > 0 {
		timeout := checkTimeout + 2*probeTimes[probe]
		answers = t.Members.Check(ctx, nodes, &pb.CheckRequest{Address: a, Probe: probe}, timeout)
	}
	for _, m := range nodes {
		switch fitness := answers[m.ID]; {
		case fitness == nil:
		case fitness.Conflict != "":
			conflict = m.Name + ": " + fitness.Conflict
		case fitness.Unusable != "":
			unusable = cmp.Or(unusable, m.Name+": "+fitness.Unusable)
		default:
			all = append(all, candidate{Member: m, Fitness: fitness})
		}
	}
	if len(all) > 0 {
		return all, conflict, ""
	}
	if unusable == "" {
		return nil, conflict, "no full member has answered"
	}
	return nil, conflict, "no full member can hold it; " + unusable
}
