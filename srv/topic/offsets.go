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
		if err == nil {
			g, _ := topic.Group(rd, r.Topic.GetId(), r.Group) // it has just been read
			out.Starts = g.Starts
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

// Members returns the members that earlier coordinators have saved, if this node leads g.
func (s *Service) Members(ctx context.Context, g dc.GroupID) (all []*command.KafkaMember, err error) {
	t := s.leaders.Of(g)
	if t == nil {
		return nil, notLeading(g)
	}
	err = t.replica.View(ctx, func(rd storage.Reader) error {
		all = topic.Members(rd)
		return nil
	})
	return all, err
}

// SaveMembers replicates a change of the members, if this node leads g. It needs the format of 0.14.
func (s *Service) SaveMembers(ctx context.Context, g dc.GroupID, c *command.TopicSaveMembers) error {
	t := s.leaders.Of(g)
	if t == nil {
		return notLeading(g)
	}
	if err := s.cfg.Formats.Check(dc.Format014); err != nil {
		return err
	}
	_, err := t.decide(ctx, &command.TopicCommand{Op: &command.TopicCommand_SaveMembers{SaveMembers: c}})
	return err
}
