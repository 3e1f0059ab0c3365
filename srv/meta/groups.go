package meta

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// TopicGroups gives the groups that partitions can be put into, and makes more if there are fewer than wanted: up to one for each node that has room.
func (s *Service) TopicGroups(ctx context.Context, req *dcpb.MetaGroupsRequest) (*dcpb.MetaGroupsReply, error) {
	return s.groupsOf(ctx, dc.KindTopic, req.Header, min(int(req.Want), dc.MaxTopicRaftGroups), s.cfg.TopicGroups)
}

// KVGroups is the same for the ranges of tables.
func (s *Service) KVGroups(ctx context.Context, req *dcpb.MetaGroupsRequest) (*dcpb.MetaGroupsReply, error) {
	return s.groupsOf(ctx, dc.KindKV, req.Header, min(int(req.Want), dc.MaxKVGroups), s.cfg.KVGroups)
}

// DataGroups is the same for the metadata of files. Its callers choose a number of groups by the nodes, so a new leader is dc.Unavailable until it knows which are up.
func (s *Service) DataGroups(ctx context.Context, req *dcpb.MetaGroupsRequest) (*dcpb.MetaGroupsReply, error) {
	return s.groupsOf(ctx, dc.KindData, req.Header, min(int(req.Want), file.MaxGroups), s.cfg.DataGroups)
}

func (s *Service) groupsOf(ctx context.Context, kind string, h *dcpb.Header, want int, allowed func() error) (*dcpb.MetaGroupsReply, error) {
	t, _, err := s.admit("find "+kind+" groups", h, false)
	if err == nil && allowed != nil {
		err = allowed()
	}
	if err != nil {
		return nil, err
	}
	rec, err := s.hub.read(t.replica.Local)
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	v := s.viewLocked(t, rec)
	unheard := slices.ContainsFunc(v.nodes, func(n viewNode) bool {
		return !n.up && n.member() && t.silentLocked(n.id) < downAfter
	})
	t.mu.Unlock()
	if unheard && kind == dc.KindData {
		return nil, dc.Errorf(dc.Unavailable, "find data groups", "",
			"the meta group's leader is new, and has not heard from all nodes yet")
	}
	founders := slices.DeleteFunc(slices.Clone(v.nodes), func(n viewNode) bool { return !n.open() || n.full })
	if kind != dc.KindData || len(founders) == 0 { // data groups are added by size too
		want = min(want, len(founders))
	}
	for i := range want {
		name, node := kind+"/"+strconv.Itoa(i), uint64(founders[i%len(founders)].id)
		if slices.ContainsFunc(v.groups, func(g viewGroup) bool { return g.name == name }) {
			continue
		}
		g := &command.MetaGroup{Name: name, Kind: kind, Want: uint32(v.replicas), Nodes: []uint64{node}, Bootstrap: node}
		if _, err := t.do(ctx, t.replica.NewID(), &command.MetaCommand{Op: &command.MetaCommand_AddGroup{AddGroup: g}}); err != nil {
			return nil, err
		}
		t.wake()
	}
	whole := v.wholeGroups()[kind]
	reply := &dcpb.MetaGroupsReply{Groups: whole, Coming: len(whole) < want, Nodes: uint32(len(founders))}
	if i := slices.IndexFunc(v.nodes, func(n viewNode) bool { return !n.up && n.member() }); i >= 0 && !unheard {
		reply.Down = v.nodes[i].name
	}
	return reply, nil
}

// wholeGroups lists by kind those that have all their voters. A new group begins on one node: what it acknowledged then would be on one disk.
func (v *view) wholeGroups() map[string][]uint64 {
	members := v.fullMembers()
	groups := map[string][]uint64{}
	for _, g := range v.groups {
		if kind, _, _ := strings.Cut(g.name, "/"); g.settled && len(g.desired) >= min(g.want, members) {
			groups[kind] = append(groups[kind], uint64(g.id))
		}
	}
	return groups
}

// home chooses the group of a new table or topic; 0, the first of its kind, if none is whole.
func (t *term) home(descriptorKind string) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	groups := t.whole[meta.HomeKind(descriptorKind)]
	if len(groups) == 0 {
		return 0
	}
	return groups[rand.N(len(groups))]
}
