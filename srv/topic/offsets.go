package topic

import (
	"cmp"
	"context"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// Offsets returns what Kafka's clients have committed for a consumer group.
func (s *Service) Offsets(ctx context.Context, r *dcpb.TopicOffsetsRequest) (*dcpb.TopicOffsetsReply, error) {
	out := &dcpb.TopicOffsetsReply{}
	return out, s.view(ctx, r.Header, r.Topic.GetId(), func(rd storage.Reader, st *command.TopicState) (err error) {
		if err = topic.CheckVersion(st.Settings, r.Topic.GetVersion()); err == nil {
			out.Offsets, err = topic.Offsets(rd, r.Topic.GetId(), r.Group)
		}
		return err
	})
}

// offsets judges a member like one who both reads "next" and writes "offset", and others like readers of "offset".
func (a *access) offsets(r *dcpb.TopicOffsetsRequest) error {
	if r.AsMember {
		return cmp.Or(a.take(r.Group), a.useGroup(r.Group, dc.VerbWrite, dc.MayWrite))
	}
	return a.useGroup(r.Group, dc.VerbRead, dc.MayRead, dc.MayWrite)
}

// Coordinate returns an epoch that is higher than all before, if this node leads g. over is closed when it no longer
// does.
func (s *Service) Coordinate(ctx context.Context, g dc.GroupID) (epoch uint64, over <-chan struct{}, _ error) {
	t := s.leaders.Of(g)
	if t == nil || !t.serving.Load() {
		return 0, nil, notLeading(g)
	}
	if err := s.cfg.Formats.Check(dc.Format013); err != nil {
		return 0, nil, err
	}
	result, err := t.decide(ctx, &command.TopicCommand{Op: &command.TopicCommand_Coordinate{Coordinate: true}})
	return result.GetCoordinatorEpoch(), t.over, err
}
