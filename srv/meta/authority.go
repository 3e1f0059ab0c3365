package meta

import (
	"bytes"
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// authorityServer renews certificates and rotates the authority. See docs/design/security.md.
type authorityServer struct {
	dcpb.UnimplementedAuthorityServer
	s *Service
}

// Sign needs no quorum, because none can form among nodes that refuse each other's certificates. A replica that is
// behind may sign for a node that has been removed since; nodes that know of the removal still refuse it.
func (a authorityServer) Sign(_ context.Context, req *dcpb.CertSignRequest) (*dcpb.CertSignReply, error) {
	const op = "renew certificate"
	if _, err := rpc.Authorize(req.Header, dc.VerbAdmin, ""); err != nil {
		return nil, dc.Wrap(err, op, "")
	}
	if err := a.s.cfg.Formats.Check(dc.Format012); err != nil {
		return nil, err
	}
	id, lifetime := dc.NodeID(req.Node), time.Duration(req.LifetimeMs)*time.Millisecond
	if err := pki.CheckLifetime(lifetime); err != nil {
		return nil, err
	}
	csr, err := pki.ParseRequest(req.Csr)
	if err != nil {
		return nil, err
	}
	local, ok := a.s.cfg.Local()
	if !ok {
		return nil, dc.Errorf(dc.NotLeader, op, "", "this node holds no replica of the meta group")
	}
	var c *command.MetaCluster
	var n *command.MetaNode
	err = local.Local(func(r storage.Reader) error {
		c, _ = meta.Cluster(r)
		n, ok = meta.Node(r, id)
		return nil
	})
	switch {
	case err != nil:
		return nil, err
	case n.State == command.MetaNode_STATE_REMOVED:
		return &dcpb.CertSignReply{Removed: true}, nil
	case !ok || len(n.KeyHash) == 0:
		return nil, dc.Errorf(dc.Unavailable, op, id.String(), "this replica of the meta group has no key of the node")
	case !bytes.Equal(n.KeyHash, pki.KeyHash(csr)):
		return nil, dc.Errorf(dc.Denied, op, id.String(), "another key is recorded for this node")
	case c.Authority.GetEpoch() < req.MinEpoch:
		return nil, dc.Errorf(dc.Unavailable, op, id.String(), "this replica of the meta group is behind")
	}
	cert, err := a.s.issue(c, req.Csr, n, lifetime)
	if err != nil {
		return nil, err
	}
	return &dcpb.CertSignReply{Certificate: cert, CaCertificate: c.CaCert}, nil
}

// issue signs a certificate with the authority of c, for the node of a record.
func (s *Service) issue(
	c *command.MetaCluster, csr []byte, n *command.MetaNode, lifetime time.Duration,
) ([]byte, error) {
	node := dc.NodeID(n.Id)
	ca, err := pki.LoadAuthority(c.Cluster, c.CaCert, c.CaKey)
	if err != nil {
		return nil, err
	}
	if s.cfg.Formats.Check(dc.Format012) != nil && !n.Worker {
		return ca.Sign(csr, node) // release 0.11 cannot renew
	}
	phase := c.Authority.GetPhase()
	return ca.Issue(csr, pki.Terms{
		Node: node, Issued: s.cfg.IssueTime(), Lifetime: lifetime, Epoch: c.Authority.GetEpoch(), Worker: n.Worker,
		KeysOnly: phase == command.MetaAuthority_PHASE_PREPARING || phase == command.MetaAuthority_PHASE_REISSUING,
	})
}

// RecordKey is for the first node of a cluster that release 0.11 made. All others had theirs recorded as they joined.
func (a authorityServer) RecordKey(
	ctx context.Context, req *dcpb.CertRecordKeyRequest,
) (*dcpb.CertRecordKeyReply, error) {
	t, p, err := a.s.admit("record key", req.Header, true)
	if err != nil {
		return nil, err
	}
	if err := a.s.cfg.Formats.Check(dc.Format012); err != nil {
		return nil, err
	}
	csr, err := pki.ParseRequest(req.Csr)
	if err != nil {
		return nil, err
	}
	_, err = t.do(ctx, rpc.RequestID(req.Header), &command.MetaCommand{Op: &command.MetaCommand_RecordKey{
		RecordKey: &command.MetaRecordKey{Node: uint64(p.Node), KeyHash: pki.KeyHash(csr)},
	}})
	return &dcpb.CertRecordKeyReply{}, err
}

// Rotate only begins a rotation. Whoever leads carries it on, in advanceRotation.
func (a authorityServer) Rotate(ctx context.Context, req *dcpb.CertRotateRequest) (*dcpb.CertRotateReply, error) {
	t, _, err := a.s.admit("rotate authority", req.Header, true)
	if err != nil {
		return nil, err
	}
	if err := a.s.cfg.Formats.Check(dc.Format012); err != nil {
		return nil, err
	}
	_, err = t.do(ctx, rpc.RequestID(req.Header), &command.MetaCommand{
		Op: &command.MetaCommand_BeginRotation{BeginRotation: &command.MetaBeginRotation{}},
	})
	t.wake()
	return &dcpb.CertRotateReply{}, err
}
