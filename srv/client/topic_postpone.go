package client

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// SetHolder marks the consumer's leases with a number other than 0, which several consumers may share. It must be
// called before the first take.
func (c *Consumer) SetHolder(holder uint32) {
	c.holder = holder
	c.token = c.newToken()
}

func (c *Consumer) newToken() uint64 {
	if c.holder == 0 {
		return randomID()
	}
	return uint64(c.holder)<<32 | randomID()>>32
}

// Postpone moves the end of all leases that the consumer's holder has in the group. It may overlap with other calls. A
// leader of 0.11 ignores it.
func (c *Consumer) Postpone(ctx context.Context, by time.Duration) error {
	return c.settleAll(ctx, dcpb.TopicSettleRequest_OUTCOME_POSTPONE, by)
}

// settleAll postpones all leases of the consumer's holder by d, or extends those that would end before d.
func (c *Consumer) settleAll(ctx context.Context, outcome TopicOutcome, d time.Duration) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewTopicsClient(cc).Settle(ctx, &dcpb.TopicSettleRequest{
			Header: h, Topic: c.d.ID, Group: c.group, Outcome: outcome,
			Holder: c.holder, ForMs: inMillis(min(d, dc.MaxTopicVisibility)),
		})
		return err
	}
	return c.t.withLayout(ctx, c.d, func(l *layout) error {
		return together(len(l.groups), func(i int) error { return c.t.c.Query(ctx, l.groups[i], call) })
	})
}
