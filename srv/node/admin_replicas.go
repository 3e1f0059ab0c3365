package node

import (
	"context"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// Replicas shows or sets how many replicas every group should have.
func (a *adminServer) Replicas(ctx context.Context, req *dcpb.ReplicasRequest) (reply *dcpb.ReplicasReply, err error) {
	call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewMetaClient(cc).Replicas(ctx, &dcpb.ReplicasRequest{Header: h, Setting: req.Setting})
		return err
	}
	err = a.n.Client().Mutate(ctx, dc.MetaGroup, call)
	return reply, err
}
