package node

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/meta"
)

const recordKeyWait = 5 * time.Second

// certAdmin answers `dcctl cert` on the admin socket.
type certAdmin struct {
	dcpb.UnimplementedAuthorityServer
	n *Node
}

// Status asks meta's leader; without its answer, it describes only this node's own certificate.
func (a certAdmin) Status(ctx context.Context, req *dcpb.CertStatusRequest) (reply *dcpb.CertStatusReply, _ error) {
	n := a.n
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	ask := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewAuthorityClient(cc).Status(ctx,
			&dcpb.CertStatusRequest{Header: h, WithoutNodes: req.WithoutNodes})
		return err
	}
	err := n.client.Query(ctx, dc.MetaGroup, ask)
	if err == nil {
		return reply, nil
	}
	n.log.Debug("certificate status without meta", "err", err)
	own, oldLeader := n.id.Certificate(), errors.Is(err, dc.Unsupported) // release 0.11 does not know the call
	reply = &dcpb.CertStatusReply{
		Stale: !oldLeader, Authority: meta.DescribeAuthority(own.Authority()),
		Renewing: n.allowsFormat(dc.Format012) == nil, NowMs: n.clock.now().UnixMilli(),
		Nodes: []*dcpb.CertNode{{
			Id: uint64(n.id.Node), Name: n.id.Name, Up: true, ExpiresMs: own.Expires().UnixMilli(),
			Current: own.Epoch >= n.certs.epoch.Load(), Failure: n.certs.failure(),
		}},
	}
	for _, rec := range n.directory.snapshot().Nodes {
		if id := dc.NodeID(rec.Id); oldLeader && id != n.id.Node && !rec.Removed {
			other := &dcpb.CertNode{Id: rec.Id, Name: rec.Name, Up: !n.directory.isDown(id), Current: true}
			reply.Nodes = append(reply.Nodes, other)
		}
	}
	return reply, nil
}

// Rotate has meta's leader begin a rotation.
func (a certAdmin) Rotate(ctx context.Context, _ *dcpb.CertRotateRequest) (*dcpb.CertRotateReply, error) {
	if a.n.allowsFormat(dc.Format012) != nil {
		return nil, dc.Errorf(dc.Unsupported, "rotate authority", "",
			"release 0.11 cannot renew certificates: upgrade all nodes and run `dcctl upgrade finalize` first")
	}
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	begin := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewAuthorityClient(cc).Rotate(ctx, &dcpb.CertRotateRequest{Header: h})
		return err
	}
	// Just after an upgrade is finalized, the first node may be about to record its key.
	for until := time.Now().Add(recordKeyWait); ; {
		err := a.n.client.Mutate(ctx, dc.MetaGroup, begin)
		if !errors.Is(err, dc.Busy) || time.Now().After(until) || !retry.Sleep(ctx, heartbeatEvery/2) {
			return &dcpb.CertRotateReply{}, err
		}
	}
}
