package meta

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage"
)

// Heartbeat notes that a node lives. Its work depends on the node's replicas and on what has changed since the
// request's cursor, not on the size of the cluster.
func (s *Service) Heartbeat(ctx context.Context, req *dcpb.MetaHeartbeatRequest) (*dcpb.MetaHeartbeatReply, error) {
	t, p, err := s.admit("heartbeat", req.Header, true)
	if err != nil {
		return nil, err
	}
	reply := t.hear(p, req)
	if s.cfg.AuthVersions != nil {
		if err := s.cfg.AuthVersions(ctx, p.Node, req.HasLogins, reply); err != nil {
			return nil, err
		}
	}
	return reply, nil
}

func (t *term) hear(p dc.Principal, req *dcpb.MetaHeartbeatRequest) *dcpb.MetaHeartbeatReply {
	b := newBeat(t.replica.Clock(), req)
	t.mu.Lock()
	defer t.mu.Unlock()
	previous := t.beats[p.Node]
	b.follow(previous)
	t.beats[p.Node] = b
	t.indexClaimsLocked(p.Node, previous, b)
	t.nodes.hear(p.Node, b)
	reply := &dcpb.MetaHeartbeatReply{MapVersion: t.mapVersion, Removed: t.nodes.removed(p.Node), Moves: t.moves[p.Node]}
	delete(t.moves, p.Node)
	reply.AuthorityEpoch = t.epoch.Load()
	for _, r := range req.Replicas {
		if g := dc.GroupID(r.Group); t.superfluousLocked(g, p.Node) {
			reply.Drop = append(reply.Drop, r.Group)
		}
	}
	t.nodes.listUnusable(req.Cursor, reply)
	if previous == nil {
		t.wake()
	}
	return reply
}

// indexClaimsLocked updates t.claims for node n's new heartbeat; previous is nil for its first.
func (t *term) indexClaimsLocked(n dc.NodeID, previous, b *beat) {
	if previous != nil {
		for g, r := range previous.replicas {
			if dc.NodeID(r.Leader) == n {
				t.claims[g] = slices.DeleteFunc(t.claims[g], func(other dc.NodeID) bool { return other == n })
			}
		}
	}
	for g, r := range b.replicas {
		if dc.NodeID(r.Leader) == n {
			t.claims[g] = append(t.claims[g], n)
		}
	}
}

// NodeChanges gives the nodes whose state has changed since the request's cursor.
func (s *Service) NodeChanges(
	ctx context.Context, req *dcpb.MetaNodeChangesRequest,
) (*dcpb.MetaNodeChangesReply, error) {
	t, _, err := s.admit("list node changes", req.Header, false)
	if err != nil {
		return nil, err
	}
	// A leader that is cut off hears nobody, and must not report everybody as down.
	if err := t.replica.View(ctx, func(storage.Reader) error { return nil }); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.nodes.byID) == 0 {
		return nil, dc.Errorf(dc.Unavailable, "list node changes", "", "the meta group's leader is still starting")
	}
	reply := t.nodes.changes(req.Cursor)
	if s.cfg.Formats.Check(dc.Format014) == nil { // an older leader copies without saying so
		reply.CopyWeight = t.copyWeight
	}
	return reply, nil
}
