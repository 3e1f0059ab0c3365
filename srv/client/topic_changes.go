package client

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// KnownBounds has results of [Topics.Bounds] without errors, by the ids of their topics. The calls that take it cost
// one request for each Raft group, however many topics there are. They need the format of 0.14.
type KnownBounds map[uint64]map[uint32]Bounds

// Changed returns the topics whose bounds are out of date, or whose leaders do not answer.
func (t *Topics) Changed(ctx context.Context, known KnownBounds) []uint64 {
	groups, bounds := known.byGroup()
	changed := make([][]uint64, len(groups))
	_ = together(len(groups), func(i int) (err error) {
		if changed[i], err = t.changes(ctx, groups[i], bounds[i], 0); err != nil {
			for _, b := range bounds[i] {
				changed[i] = append(changed[i], b.Topic)
			}
		}
		return nil
	})
	return slices.Concat(changed...)
}

// AwaitChange blocks until some bounds are out of date, and returns at least one of their topics.
func (t *Topics) AwaitChange(ctx context.Context, known KnownBounds) ([]uint64, error) {
	groups, bounds := known.byGroup()
	changed := make([][]uint64, len(groups))
	err := firstOf(ctx, len(groups), func(ctx context.Context, i int) (err error) {
		for err == nil && len(changed[i]) == 0 {
			changed[i], err = t.changes(ctx, groups[i], bounds[i], t.c.cfg.AttemptTimeout*2/3)
		}
		return err
	})
	return slices.Concat(changed...), err
}

// changes asks in the daemon's name. The caller's rights were checked when it got the bounds.
func (t *Topics) changes(
	ctx context.Context, g dc.GroupID, known []*dcpb.TopicBounds, wait time.Duration,
) ([]uint64, error) {
	reply, err := topicCall(dc.WithPrincipal(ctx, dc.System(t.c.cfg.Node)), t.c.Query, g,
		func(ctx context.Context, c dcpb.TopicsClient, h *dcpb.Header) (*dcpb.TopicChangesReply, error) {
			return c.Changes(ctx, &dcpb.TopicChangesRequest{Header: h, Known: known, WaitMs: uint32(inMillis(wait))})
		})
	return reply.GetTopics(), err
}

func (known KnownBounds) byGroup() (groups []dc.GroupID, bounds [][]*dcpb.TopicBounds) {
	for id, partitions := range known {
		for p, b := range partitions {
			i := slices.Index(groups, b.group)
			if i < 0 {
				i, groups, bounds = len(groups), append(groups, b.group), append(bounds, nil)
			}
			bounds[i] = append(bounds[i], &dcpb.TopicBounds{
				Topic: id, Version: b.version, Partition: p, FirstOffset: b.First, NextOffset: b.Next,
			})
		}
	}
	return groups, bounds
}
