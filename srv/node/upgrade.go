package node

import (
	"cmp"
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/meta"
	"missingos/srv/tree"
)

// finalizeTimeout leaves time for the three steps on a node that is slow.
const finalizeTimeout = 40 * time.Second

// upgradeServer answers `dcctl upgrade finalize` and `dcctl node restart` on the admin socket.
type upgradeServer struct {
	dcpb.UnimplementedUpgradeServer
	n *Node
}

// Finalize asks the leader of meta.
func (s upgradeServer) Finalize(ctx context.Context, _ *dcpb.FinalizeRequest) (*dcpb.FinalizeReply, error) {
	ctx, cancel := context.WithTimeout(ctx, finalizeTimeout)
	defer cancel()
	reply, err := s.n.meta.Finalize(ctx)
	// A leader of 0.12 answers with its own format version.
	if errors.Is(err, dc.Unsupported) || err == nil && parseFormat(reply.FormatVersion).Before(dc.FormatVersion) {
		return nil, cmp.Or(meta.TooOld(s.n.directory.snapshot().Nodes), error(dc.Errorf(dc.Busy, "finalize", "",
			"a node has just gone back to an older version: see `dcctl upgrade status`")))
	}
	return reply, err
}

// Describe asks the node that the request names.
func (s upgradeServer) Describe(
	ctx context.Context, req *dcpb.DaemonDescribeRequest,
) (*dcpb.DaemonDescribeReply, error) {
	answers, missing := tree.Gather[dcpb.DaemonDescribeReply](ctx, s.n.daemon.fanout, tree.Call{
		Method: dcpb.Daemon_Describe_FullMethodName, Request: req, Nodes: []tree.Member{{ID: dc.NodeID(req.Node)}},
	})
	switch {
	case len(missing) == 0:
		return answers[0].Reply, nil
	case errors.Is(missing[0].Err, dc.Unsupported):
		return &dcpb.DaemonDescribeReply{}, nil
	}
	return nil, missing[0].Err
}

// Restart asks the node that the request names.
func (s upgradeServer) Restart(ctx context.Context, req *dcpb.DaemonRestartRequest) (*dcpb.DaemonRestartReply, error) {
	call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewDaemonClient(cc).Restart(ctx,
			&dcpb.DaemonRestartRequest{Header: h, Run: req.Run, Force: req.Force})
		return err
	}
	return &dcpb.DaemonRestartReply{}, s.n.client.OnNode(ctx, dc.NodeID(req.Node), call)
}
