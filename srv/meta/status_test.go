package meta

import (
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// The leader's report names nodes, so it still shows a voter when the node has lost that replica and has an empty one.
func TestAReplicaIsNoVoterWhileItSaysSo(t *testing.T) {
	group := &command.MetaGroup{Id: 2, Nodes: []uint64{1, 2, 3}}
	rec := &records{groups: []*command.MetaGroup{group}}
	reported := &term{beats: map[dc.NodeID]*beat{}, claims: map[dc.GroupID][]dc.NodeID{}}
	for n, members := range map[dc.NodeID][]*dcpb.MetaMember{
		1: {{Node: 1, Voter: true}, {Node: 2, Voter: true}, {Node: 3, Voter: true}},
		2: nil,
		3: {{Node: 3}},
	} {
		state := &dcpb.MetaReplicaState{Group: 2, Leader: 1, Term: 5, Members: members}
		reported.beats[n] = newBeat(0, &dcpb.MetaHeartbeatRequest{Replicas: []*dcpb.MetaReplicaState{state}})
		reported.indexClaimsLocked(n, nil, reported.beats[n])
	}
	for n := range uint64(3) {
		rec.nodes = append(rec.nodes, &command.MetaNode{Id: n + 1})
	}
	s := &Service{}
	v := s.viewLocked(reported, rec)
	g := s.adminGroupLocked(reported, v, nil, v.groups[0], group)
	if r := g.Replicas; r[0].Role != "voter" || r[1].Role != "voter" || r[2].Role != "non-voter" || g.Change == "" {
		t.Errorf("the status is %v", g)
	}
}
