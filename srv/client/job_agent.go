package client

import (
	"context"

	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

// Register records what this node offers, and gives the epoch of its lease.
func (j *Jobs) Register(ctx context.Context, n *work.Node) (epoch uint64, err error) {
	r, err := callJobs(ctx, j, j.c.Mutate, dcpb.JobsClient.Register, func(h *dcpb.Header) *dcpb.JobsRegisterRequest {
		return &dcpb.JobsRegisterRequest{Header: h, Node: n}
	})
	return r.GetEpoch(), err
}

// Sync renews the lease and gives the orders; dc.Stale if the lease has ended. beat is called just before each attempt.
func (j *Jobs) Sync(ctx context.Context, beat func() *work.Heartbeat) (*work.Orders, error) {
	return callJobs(ctx, j, j.c.Query, dcpb.JobsClient.Sync, func(h *dcpb.Header) *dcpb.JobsSyncRequest {
		return &dcpb.JobsSyncRequest{Header: h, Heartbeat: beat()}
	})
}

// Report tells what became of attempts. It needs no request id: an outcome that comes twice changes nothing.
func (j *Jobs) Report(ctx context.Context, outcomes []*work.Outcome) error {
	_, err := callJobs(ctx, j, j.c.Query, dcpb.JobsClient.Report, func(h *dcpb.Header) *dcpb.JobsReportRequest {
		return &dcpb.JobsReportRequest{Header: h, Outcomes: outcomes}
	})
	return err
}
