package meta

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/noderef"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// MintToken stores a join token.
func (s *Service) MintToken(ctx context.Context, req *dcpb.MetaMintTokenRequest) (*dcpb.MetaMintTokenReply, error) {
	t, _, err := s.admit("mint token", req.Header, true)
	if err != nil {
		return nil, err
	}
	life := time.Duration(req.TtlMs) * time.Millisecond
	if life == 0 {
		life = defaultTokenLife
	}
	if life < 0 || life > maxTokenLife {
		return nil, dc.Errorf(dc.Invalid, "mint token", "", "invalid token lifetime %s: it must be 0 to %s",
			life, maxTokenLife)
	}
	if len(req.Hash) == 0 {
		return nil, dc.Errorf(dc.Invalid, "mint token", "", "the request has no hash")
	}
	uses, err := s.tokenUses(req.Uses)
	if err != nil {
		return nil, err
	}
	if err := s.checkTokenRole(req); err != nil {
		return nil, err
	}
	expires := t.replica.Clock() + life.Milliseconds()
	op := &command.MetaMintToken{Hash: req.Hash, ExpiresMs: expires, Uses: uses, Worker: req.Worker, Labels: req.Labels}
	if err := s.recordMaker(ctx, t, op, req.Maker); err != nil {
		return nil, err
	}
	_, err = t.do(ctx, rpc.RequestID(req.Header), &command.MetaCommand{
		Op: &command.MetaCommand_MintToken{MintToken: op},
	})
	if err != nil {
		return nil, err
	}
	reply := &dcpb.MetaMintTokenReply{ExpiresMs: expires, Uses: req.Uses, Worker: req.Worker}
	err = t.replica.Local(func(r storage.Reader) error {
		if c, ok := meta.Cluster(r); ok {
			reply.CaCertificate = c.CaCert
		}
		return nil
	})
	return reply, err
}

// Admit spends a token on a new node and signs its certificate.
func (s *Service) Admit(ctx context.Context, req *dcpb.MetaAdmitRequest) (*dcpb.MetaAdmitReply, error) {
	t, _, err := s.admit("join", req.Header, true)
	if err != nil {
		return nil, err
	}
	t.finalizing.RLock()
	defer t.finalizing.RUnlock()
	if err := t.checkVersion(ctx, "join", req.Version); err != nil {
		return nil, err
	}
	csr, err := pki.ParseRequest(req.Csr)
	if err != nil {
		return nil, err
	}
	if err := s.checkJoiner(ctx, t, req, pki.KeyHash(csr)); err != nil {
		return nil, err
	}
	res, err := t.do(ctx, rpc.RequestID(req.Header), &command.MetaCommand{Op: &command.MetaCommand_Admit{Admit: &command.MetaAdmit{
		Hash: req.Hash, KeyHash: pki.KeyHash(csr), Name: req.Name, Address: req.Address,
		ReleaseToken: s.cfg.Formats.Check(dc.Format012) == nil,
	}}})
	if err != nil {
		return nil, err
	}
	rec, err := s.hub.read(t.replica.Local)
	if err != nil {
		return nil, err
	}
	reply := &dcpb.MetaAdmitReply{Node: res.Node.Id, Name: res.Node.Name, Map: rec.wholeMap()}
	err = t.replica.View(ctx, func(r storage.Reader) error {
		c, _ := meta.Cluster(r)
		reply.Cluster, reply.CaCertificate, reply.Rules = c.Cluster, c.CaCert, meta.Auth(r).Compiled
		reply.Certificate, err = s.issue(c, req.Csr, res.Node, pki.DefaultLifetime)
		return err
	})
	if err != nil {
		return nil, err
	}
	s.cfg.Log.Info("node admitted", "node", res.Node.Id, "name", res.Node.Name, "address", res.Node.Address)
	t.wake()
	return reply, nil
}

// Register notes a starting node's address and version. One that is older than what all nodes run is refused: dc.Unsupported.
func (s *Service) Register(ctx context.Context, req *dcpb.MetaRegisterRequest) (*dcpb.MetaRegisterReply, error) {
	t, p, err := s.admit("register", req.Header, true)
	if err != nil {
		return nil, err
	}
	if err := t.checkVersion(ctx, "register", req.Version); err != nil {
		return nil, err
	}
	_, err = t.do(ctx, rpc.RequestID(req.Header), &command.MetaCommand{
		Op: &command.MetaCommand_Register{Register: &command.MetaRegister{Node: uint64(p.Node), Address: req.Address, Version: req.Version, SetLabels: req.SetLabels}},
	})
	if err != nil {
		return nil, err
	}
	reply := &dcpb.MetaRegisterReply{}
	err = t.replica.Local(func(r storage.Reader) error {
		if c, ok := meta.Cluster(r); ok {
			reply.Cluster = c.Cluster
		}
		return nil
	})
	return reply, err
}

// SetNode changes a node's marks.
func (s *Service) SetNode(ctx context.Context, req *dcpb.MetaSetNodeRequest) (*dcpb.MetaSetNodeReply, error) {
	t, err := s.admitAdmin("change node", req.Header, "nodes/"+noderef.Bare(req.Node)+"/ctl")
	if err != nil {
		return nil, err
	}
	v, err := s.currentView(ctx, t)
	if err != nil {
		return nil, err
	}
	n, err := v.findNode(req.Node)
	if err != nil {
		return nil, err
	}
	id := uint64(n.id)
	if req.GetDecommission() {
		if err := t.mayDecommission(v, n.id); err != nil {
			return nil, err
		}
		if s.cfg.MayDecommission != nil && n.member() {
			if err := s.cfg.MayDecommission(ctx, n.id); err != nil {
				return nil, dc.Wrap(err, "decommission", n.name)
			}
		}
	}
	if req.GetDrain() || req.GetDecommission() {
		s.cfg.HandOver(ctx, n.id)
	}
	res, err := t.do(ctx, rpc.RequestID(req.Header), &command.MetaCommand{
		Op: &command.MetaCommand_SetNode{SetNode: &command.MetaSetNode{Node: id, Drain: req.Drain, SetLabels: req.SetLabels, Decommission: req.Decommission}},
	})
	if err != nil {
		return nil, err
	}
	t.wake()
	return &dcpb.MetaSetNodeReply{Node: mapNode(res.Node)}, nil
}

// mayDecommission refuses to begin what cannot end: without enough other nodes for every replica.
func (t *term) mayDecommission(v *view, id dc.NodeID) error {
	t.mu.Lock()
	others := 0
	for _, n := range v.nodes { // one that this leader has not had the time to hear of counts
		if n.id != id && n.member() && !n.drain && t.silentLocked(n.id) < downAfter {
			others++
		}
	}
	t.mu.Unlock()
	for _, g := range v.groups {
		if others < g.want && slices.Contains(g.desired, id) {
			return dc.Errorf(dc.Busy, "decommission", v.name(id),
				"%d other nodes are up and not draining, fewer than the %d replicas of group %s: add a node first, or take this one out with `dcctl node rm`, which leaves fewer replicas",
				others, g.want, g.name)
		}
	}
	return nil
}

// findNode gives the node that a person names, which may be a removed one.
func (v *view) findNode(ref string) (viewNode, error) {
	return noderef.Find(ref, v.nodes, func(n viewNode) noderef.Node {
		return noderef.Node{ID: n.id, Name: n.name, Removed: n.removed}
	})
}

// GroupStarted closes the time in which a group may be bootstrapped.
func (s *Service) GroupStarted(ctx context.Context, req *dcpb.MetaGroupStartedRequest) (*dcpb.MetaGroupStartedReply, error) {
	t, _, err := s.admit("group started", req.Header, true)
	if err != nil {
		return nil, err
	}
	_, err = t.do(ctx, rpc.RequestID(req.Header), &command.MetaCommand{
		Op: &command.MetaCommand_GroupStarted{GroupStarted: &command.MetaGroupStarted{Group: req.Started}},
	})
	return &dcpb.MetaGroupStartedReply{}, err
}
