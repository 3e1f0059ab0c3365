package client

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

// Placed lists the jobs that have tasks on some nodes, once for each node and version. Only a daemon may ask.
func (j *Jobs) Placed(ctx context.Context, nodes ...dc.NodeID) (all []*work.Placed, _ error) {
	for some := range slices.Chunk(nodes, dc.MaxScanPage) {
		ids := dc.ConvertIDs[uint64](some)
		r, err := callJobs(ctx, j, j.c.Query, dcpb.JobsClient.Placed, func(h *dcpb.Header) *dcpb.JobsPlacedRequest {
			return &dcpb.JobsPlacedRequest{Header: h, Nodes: ids}
		})
		if err != nil {
			return nil, err
		}
		all = append(all, r.Placed...)
	}
	return all, nil
}
