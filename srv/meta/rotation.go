package meta

import (
	"context"
	"encoding/hex"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

const (
	// rotationSkipsAfter is how long a node may be silent before a rotation goes on without it. It is longer than
	// downAfter, because a running node that misses a phase loses its connections.
	rotationSkipsAfter = 3 * downAfter
	// A worker must not hold up a rotation. It is waited for as long as a silent node, and for workerWaitPerNode times
	// the number of nodes, which is twice the time over which they spread their renewals.
	workerWaitPerNode = 4 * time.Millisecond
	// maxWaitingNames is how many of the nodes that hold up a rotation are named.
	maxWaitingNames = 8
)

var phaseTexts = map[command.MetaAuthority_Phase]string{
	command.MetaAuthority_PHASE_PREPARING: "shutting out all but the members",
	command.MetaAuthority_PHASE_REISSUING: "issuing certificates of the new authority",
	command.MetaAuthority_PHASE_RETIRING:  "trusting only the new authority",
}

// advanceRotation tells heartbeats the epoch, and ends the phase of a rotation when every node that is up has entered
// it. The new key is made only then, when no node has a connection left on which it could reach a removed one.
func (s *Service) advanceRotation(ctx context.Context, t *term) error {
	var c *command.MetaCluster
	if err := t.replica.Local(func(r storage.Reader) error { c, _ = meta.Cluster(r); return nil }); err != nil {
		return err
	}
	if epoch := c.Authority.GetEpoch(); t.epoch.Load() != epoch {
		t.mu.Lock()
		t.epochSince = time.Now()
		t.mu.Unlock()
		t.epoch.Store(epoch)
	}
	if !meta.Rotating(c) {
		return nil
	}
	rec, err := s.hub.read(t.replica.Local)
	if err != nil {
		return err
	}
	if p := t.progress(c.Authority, rec); p.NodesUp == 0 || p.NodesDone < p.NodesUp {
		return nil
	}
	if slices.ContainsFunc(rec.nodes, s.isRemovedSelf) {
		return nil // the next leader makes the key
	}
	op := &command.MetaAdvanceRotation{IfEpoch: c.Authority.Epoch}
	if c.Authority.Phase == command.MetaAuthority_PHASE_PREPARING {
		ca, err := pki.NewAuthority(c.Cluster)
		if err != nil {
			return err
		}
		if op.CaCert, op.CaKey, err = ca.Marshal(); err != nil {
			return err
		}
		op.Covers = rec.lastRemoval()
	}
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	_, err = t.do(ctx, t.replica.NewID(), &command.MetaCommand{
		Op: &command.MetaCommand_AdvanceRotation{AdvanceRotation: op},
	})
	if err == nil {
		s.cfg.Log.Info("a step of the authority's rotation is done", "step", phaseTexts[c.Authority.Phase])
		t.wake()
	}
	return err
}

func (s *Service) isRemovedSelf(n *command.MetaNode) bool {
	return dc.NodeID(n.Id) == s.cfg.Node && n.State == command.MetaNode_STATE_REMOVED
}

// lastRemoval is the version of the map in which a node was last removed.
func (r *records) lastRemoval() (version uint64) {
	for _, n := range r.nodes {
		if n.State == command.MetaNode_STATE_REMOVED {
			version = max(version, n.Record)
		}
	}
	return version
}

// progress compares the heartbeats with the present phase. A node that a new leader has not heard of yet counts as up.
func (t *term) progress(a *command.MetaAuthority, rec *records) *dcpb.CertRotation {
	p := &dcpb.CertRotation{
		Step: uint32(a.Phase), Steps: uint32(len(phaseTexts)), Doing: phaseTexts[a.Phase], BeganMs: a.BeganMs,
	}
	lastRemoval := rec.lastRemoval()
	t.mu.Lock()
	defer t.mu.Unlock()
	workersOverdue := time.Since(t.epochSince) > rotationSkipsAfter+time.Duration(len(rec.nodes))*workerWaitPerNode
	for _, n := range rec.nodes {
		id := dc.NodeID(n.Id)
		if n.State == command.MetaNode_STATE_REMOVED || t.silentLocked(id) >= rotationSkipsAfter {
			continue
		}
		report := t.reportLocked(id)
		done := report.GetEpoch() >= a.Epoch && report.GetMapVersion() >= lastRemoval
		if !done && n.Worker && workersOverdue {
			continue
		}
		p.NodesUp++
		if done {
			p.NodesDone++
		} else if len(p.WaitingFor) < maxWaitingNames {
			p.WaitingFor = append(p.WaitingFor, n.Name)
		}
	}
	return p
}

// reportLocked gives what node n last said about its certificate; nil if nothing.
func (t *term) reportLocked(n dc.NodeID) *dcpb.CertReport {
	if b := t.beats[n]; b != nil {
		return b.req.Certificate
	}
	return nil
}

// Status describes the authority by the replicated state, and the nodes' certificates by their heartbeats.
func (a authorityServer) Status(ctx context.Context, req *dcpb.CertStatusRequest) (*dcpb.CertStatusReply, error) {
	t, _, err := a.s.admit("certificate status", req.Header, false)
	if err != nil {
		return nil, err
	}
	if err := t.made(); err != nil {
		return nil, err
	}
	var c *command.MetaCluster
	if err := t.replica.View(ctx, func(r storage.Reader) error { c, _ = meta.Cluster(r); return nil }); err != nil {
		return nil, err
	}
	rec, err := a.s.hub.read(t.replica.Local)
	if err != nil {
		return nil, err
	}
	ca, err := pki.LoadAuthority(c.Cluster, c.CaCert, c.CaKey)
	if err != nil {
		return nil, err
	}
	reply := &dcpb.CertStatusReply{
		Authority: DescribeAuthority(ca.Info()), Renewing: a.s.cfg.Formats.Check(dc.Format012) == nil,
		NowMs: t.replica.Clock(),
	}
	reply.Authority.Rotations = c.Authority.GetRotations()
	if meta.Rotating(c) {
		reply.Rotation = t.progress(c.Authority, rec)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, n := range rec.nodes {
		switch removed := n.State == command.MetaNode_STATE_REMOVED; {
		case removed && n.Record > c.Authority.GetCovers():
			reply.RemovedNodes = append(reply.RemovedNodes, n.Name)
		case !removed && !req.WithoutNodes:
			reply.Nodes = append(reply.Nodes, t.certNodeLocked(n, c))
		}
	}
	return reply, nil
}

func (t *term) certNodeLocked(n *command.MetaNode, c *command.MetaCluster) *dcpb.CertNode {
	b, report := t.beats[dc.NodeID(n.Id)], t.reportLocked(dc.NodeID(n.Id))
	node := &dcpb.CertNode{
		Id: n.Id, Name: n.Name, Up: b != nil && time.Since(b.at) < downAfter, ExpiresMs: report.GetExpiresMs(),
		Current: report.GetEpoch() >= c.Authority.GetEpoch(), Failure: report.GetFailure(),
	}
	if report.GetEpoch() > c.Authority.GetEpoch() && !meta.Rotating(c) {
		node.Failure = "the meta group has lost the rotation that issued it: run `dcctl cert rotate`"
	}
	return node
}

// DescribeAuthority gives an authority's part of a status.
func DescribeAuthority(info pki.AuthorityInfo) *dcpb.CertAuthority {
	return &dcpb.CertAuthority{
		Fingerprint: hex.EncodeToString(info.Fingerprint[:]),
		CreatedMs:   info.Created.UnixMilli(), ExpiresMs: info.Expires.UnixMilli(),
	}
}
