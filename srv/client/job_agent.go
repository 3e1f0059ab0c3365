package client

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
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
	// The programs of many outcomes can exceed what the leader takes at once, and the node would repeat them for ever.
	size := proto.Size(&dcpb.JobsReportRequest{Outcomes: outcomes})
	if half := len(outcomes) / 2; half > 0 && size > dc.MaxCommandBytes/4 {
		if err := j.Report(ctx, outcomes[:half]); err != nil {
			return err
		}
		return j.Report(ctx, outcomes[half:])
	}
	_, err := callJobs(ctx, j, j.c.Query, dcpb.JobsClient.Report, func(h *dcpb.Header) *dcpb.JobsReportRequest {
		return &dcpb.JobsReportRequest{Header: h, Outcomes: outcomes}
	})
	return err
}

// BeginRenewal has a node note the time from which a renewal of its lease will count. The jobs leader calls it.
func (j *Jobs) BeginRenewal(ctx context.Context, node dc.NodeID) (ticket uint64, err error) {
	err = j.c.OnNode(ctx, node, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		reply, err := dcpb.NewLeasesClient(cc).Begin(ctx, &dcpb.LeasesBeginRequest{Header: h})
		ticket = reply.GetTicket()
		return err
	})
	return ticket, err
}

// Renew lets attempts on node n run for lease, counted from the time that BeginRenewal gave the ticket for.
func (j *Jobs) Renew(ctx context.Context, n dc.NodeID, ticket uint64, lease time.Duration, of []*work.Attempt) error {
	return j.c.OnNode(ctx, n, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		req := &dcpb.LeasesRenewRequest{Header: h, Ticket: ticket, LeaseMs: lease.Milliseconds(), Attempts: of}
		_, err := dcpb.NewLeasesClient(cc).Renew(ctx, req)
		return err
	})
}
