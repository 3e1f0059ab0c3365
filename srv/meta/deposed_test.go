package meta

import (
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// reports builds the view of three nodes and three groups from each node's leader and term for each group.
func reports(byNode map[dc.NodeID][3][2]uint64) *view {
	t := &term{beats: map[dc.NodeID]*beat{}, claims: map[dc.GroupID][]dc.NodeID{}, loads: map[dc.GroupID]toldLoad{}}
	rec := &records{}
	members := []*dcpb.MetaMember{{Node: 1, Voter: true}, {Node: 2, Voter: true}, {Node: 3, Voter: true}}
	for n := dc.NodeID(1); n <= 3; n++ {
		req := &dcpb.MetaHeartbeatRequest{}
		for i, r := range byNode[n] {
			req.Replicas = append(req.Replicas,
				&dcpb.MetaReplicaState{Group: uint64(i + 2), Leader: r[0], Term: r[1], Members: members})
		}
		t.beats[n] = newBeat(0, req)
		t.indexClaimsLocked(n, nil, t.beats[n])
		rec.nodes = append(rec.nodes, &command.MetaNode{Id: uint64(n)})
		rec.groups = append(rec.groups, &command.MetaGroup{Id: uint64(n + 1), Nodes: []uint64{1, 2, 3}})
	}
	return (&Service{}).viewLocked(t, rec)
}

func TestANodeGetsNoLeadershipUntilItHasReportedLosingOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		before, after := [3][2]uint64{{1, 5}, {2, 5}, {3, 5}}, [3][2]uint64{{2, 6}, {2, 5}, {3, 5}}
		if moves := reports(map[dc.NodeID][3][2]uint64{1: before, 2: after, 3: after}).spread(); len(moves) != 0 {
			t.Errorf("while node 1 is silent: moves %v", moves)
		}
		moves := reports(map[dc.NodeID][3][2]uint64{1: after, 2: after, 3: after}).spread()
		if len(moves) != 1 || moves[0].to != 1 {
			t.Errorf("after node 1 has reported: moves %v, want one to it", moves)
		}
	})
}

func TestALeaderIsNotShownOnceAMajorityIsInALaterTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leading, electing := [3][2]uint64{{1, 5}}, [3][2]uint64{{0, 6}}
		if g := reports(map[dc.NodeID][3][2]uint64{1: leading, 2: leading, 3: electing}).groups[0]; g.leader != 1 {
			t.Errorf("with one voter in a later term, the leader is %v", g.leader)
		}
		if g := reports(map[dc.NodeID][3][2]uint64{1: leading, 2: electing, 3: electing}).groups[0]; g.leader != 0 {
			t.Errorf("with two voters in a later term, the leader is %v", g.leader)
		}
	})
}

// A recovery has recreated the group on node 1, in a lower term than its lost leader had.
func TestTheLastHeartbeatOfALostLeaderDestroysNoReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, 4)
		lost := &command.MetaGroup{Name: "data/1", Kind: dc.KindData, Want: 3, Nodes: []uint64{2, 3, 4}}
		f.do(&command.MetaCommand{Op: &command.MetaCommand_AddGroup{AddGroup: lost}})
		f.run(time.Second)
		var g uint64
		for id, known := range f.service.term.groups {
			if known.name == lost.Name {
				g = uint64(id)
			}
		}
		leads := func(n, term uint64) *dcpb.MetaHeartbeatRequest {
			alone := []*dcpb.MetaMember{{Node: n, Voter: true}}
			r := &dcpb.MetaReplicaState{Group: g, Leader: n, Term: term, Members: alone}
			return &dcpb.MetaHeartbeatRequest{Replicas: []*dcpb.MetaReplicaState{r}}
		}
		f.beat(4, leads(4, 9))
		if drop := f.beat(1, leads(1, 2)).Drop; len(drop) != 1 {
			t.Fatalf("before the recovery, node 1 is to destroy %v, want its outdated replica", drop)
		}
		f.shutOut.Store(4)
		if drop := f.beat(1, leads(1, 2)).Drop; len(drop) != 0 {
			t.Errorf("after the recovery, node 1 is to destroy %v", drop)
		}
	})
}
