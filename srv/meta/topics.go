package meta

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

const topicGroupPrefix = dc.KindTopic + "/"

// TopicGroups gives the groups that partitions can be put into, and makes more if there are fewer than wanted: up to one for each node that has room.
func (s *Service) TopicGroups(ctx context.Context, req *dcpb.MetaTopicGroupsRequest) (*dcpb.MetaTopicGroupsReply, error) {
	t, _, err := s.admit("find topic groups", req.Header, false)
	if err == nil {
		err = s.cfg.TopicGroups()
	}
	if err != nil {
		return nil, err
	}
	rec, err := read(t.replica.Local)
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	v := s.viewLocked(t, rec)
	t.mu.Unlock()
	founders := slices.DeleteFunc(slices.Clone(v.nodes), func(n viewNode) bool { return !n.up || n.removed || n.drain || n.full })
	want := min(int(req.Want), len(founders), dc.MaxTopicRaftGroups)
	for i := range want {
		name, node := topicGroupPrefix+strconv.Itoa(i), uint64(founders[i].id)
		if slices.ContainsFunc(v.groups, func(g viewGroup) bool { return g.name == name }) {
			continue
		}
		g := &command.MetaGroup{Name: name, Kind: dc.KindTopic, Want: replicasWanted, Nodes: []uint64{node}, Bootstrap: node}
		if _, err := t.do(ctx, t.replica.NewID(), &command.MetaCommand{Op: &command.MetaCommand_AddGroup{AddGroup: g}}); err != nil {
			return nil, err
		}
		t.wake()
	}
	whole := v.wholeTopicGroups()
	return &dcpb.MetaTopicGroupsReply{Groups: whole, Coming: len(whole) < want}, nil
}

// wholeTopicGroups lists those that have all their voters. A new group begins on one node: what it acknowledged then would be on one disk.
func (v *view) wholeTopicGroups() (groups []uint64) {
	members := 0
	for _, n := range v.nodes {
		if !n.removed {
			members++
		}
	}
	for _, g := range v.groups {
		if strings.HasPrefix(g.name, topicGroupPrefix) && g.settled && len(g.desired) >= min(g.want, members) {
			groups = append(groups, uint64(g.id))
		}
	}
	return groups
}

// topicHome chooses the group of a new topic; 0, the first, if none is whole.
func (t *term) topicHome() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.topicGroups) == 0 {
		return 0
	}
	return t.topicGroups[rand.N(len(t.topicGroups))]
}
