package client

import (
	"context"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

// Finalize lets the cluster write the formats of this release. It may be repeated. The error is dc.Busy if a member is
// down or runs an older release, and dc.Unsupported if the leader of meta runs 0.11. A leader of 0.12 finalizes to its
// own format version, which the reply shows.
func (m *Meta) Finalize(ctx context.Context) (reply *dcpb.FinalizeReply, err error) {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewMetaClient(cc).Finalize(ctx, &dcpb.FinalizeRequest{Header: h})
		return err
	}
	for {
		// The leader waits for all nodes, which may take longer than an attempt of Query. So Query only finds it.
		finding, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		_, err := m.Finalized(finding)
		if cancel(); err != nil {
			return nil, dc.Wrap(err, "finalize", "")
		}
		if err := m.c.Stream(ctx, dc.MetaGroup, call); err == nil || !retriable(err) {
			return reply, err
		}
		if !retry.Sleep(ctx, retry.Around(maxBackoff)) {
			return nil, dc.Errorf(dc.KindOf(ctx.Err()), "finalize", "", "the outcome is unknown: finalize again")
		}
	}
}

// Finalized waits until no Finalize is under way, and tells whether the cluster writes the formats of this release. The
// error is dc.Unsupported if a replica of meta runs 0.11.
func (m *Meta) Finalized(ctx context.Context) (finalized bool, err error) {
	format, err := m.FormatVersion(ctx)
	return format != "" && dc.KnowsFormat(format, dc.FormatVersion), err
}

// FormatVersion is like Finalized, but tells the cluster's format version. That is empty before 0.12.0.
func (m *Meta) FormatVersion(ctx context.Context) (format string, err error) {
	err = m.c.Query(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		reply, err := dcpb.NewMetaClient(cc).Finalized(ctx, &dcpb.FinalizeRequest{Header: h})
		format = reply.GetFormatVersion()
		return err
	})
	return format, err
}

// showRunningVersions replaces the versions that nodes have registered by those that they run. The client does it,
// because the leader may be of a release that does not know the difference.
func showRunningVersions(status *dcpb.MetaStatusReply) {
	for _, n := range status.GetNodes() {
		n.Version = dc.RunningVersion(n.Version)
	}
}
