package topic

import (
	"container/list"
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/topic/queue"
	"missingos/storage"
	"missingos/storage/batch"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// Groups lists a topic's consumer groups.
func (s *Service) Groups(ctx context.Context, r *dcpb.TopicGroupsRequest) (*dcpb.TopicGroupsReply, error) {
	out := &dcpb.TopicGroupsReply{}
	return out, s.view(ctx, r.Header, r.Topic, func(rd storage.Reader, _ *command.TopicState) error {
		for name, g := range topic.Groups(rd, r.Topic, r.After) {
			if r.OnlyKafka && g.Fence == nil {
				continue
			}
			if len(out.Names) == int(min(r.Limit, dc.MaxScanPage)) {
				break
			}
			out.Names, out.ExpiresMs = append(out.Names, name), append(out.ExpiresMs, g.Settings.GetExpiresMs())
		}
		return nil
	})
}

// GroupSettings tells what a consumer group is set to.
func (s *Service) GroupSettings(ctx context.Context, r *dcpb.TopicGroupRequest) (*command.TopicGroupSettings, error) {
	var g *command.TopicGroup
	err := s.view(ctx, r.Header, r.Topic.GetId(), func(rd storage.Reader, _ *command.TopicState) (err error) {
		g, err = topic.Group(rd, r.Topic.GetId(), r.Group)
		return err
	})
	return g.GetSettings(), err
}

// GroupStat tells how a consumer group stands. A reader that both holds messages and waits is listed twice.
func (s *Service) GroupStat(ctx context.Context, r *dcpb.TopicGroupRequest) (*dcpb.TopicGroupReply, error) {
	t, err := s.admit(r.Header)
	if err != nil {
		return nil, err
	}
	var out *dcpb.TopicGroupReply
	err = t.ask(ctx, r.Topic.GetId(), r.Group, func(round *queue.Round) (err error) {
		out, err = round.Stat(r)
		return err
	})
	if err != nil {
		return nil, err
	}
	if r.Members {
		err = t.withDealer(r.Topic.GetId(), r.Group, func(d *dealer) {
			for e := d.line.Front(); e != nil; e = e.Next() {
				out.Members = append(out.Members, e.Value.(*waiter).who.Member(0))
			}
		})
	}
	return out, err
}

func (t *term) reader(h *dcpb.Header, id uint64) *queue.Reader {
	return &queue.Reader{ID: id, Principal: rpc.Principal(h), SinceMs: t.replica.Clock()}
}

// Take acknowledges messages and leases others, as many as there are up to the number asked for. It does not wait for any.
func (s *Service) Take(ctx context.Context, r *dcpb.TopicTakeRequest) (*dcpb.TopicTakeReply, error) {
	t, err := s.admit(r.Header)
	if err != nil {
		return nil, err
	}
	var out *dcpb.TopicTakeReply
	who := t.reader(r.Header, r.Reader)
	err = t.ask(ctx, r.Topic.GetId(), r.Group, func(round *queue.Round) (err error) {
		out, err = round.Take(r, who)
		return err
	})
	if err != nil {
		return nil, err
	}
	if !r.Packed {
		return unpack(out.Packed)
	}
	return out, nil
}

// unpack gives the answer that nodes before 0.10 read.
func unpack(packed []byte) (*dcpb.TopicTakeReply, error) {
	out := &dcpb.TopicTakeReply{}
	return out, batch.EachDelivery(packed, func(d batch.Delivery, m *message.Message) {
		out.Messages = append(out.Messages, &dcpb.TopicDelivered{
			Id:         &dcpb.TopicLease{Partition: m.Partition, Offset: m.Offset, Lease: d.Lease},
			Deliveries: d.Count, TimeMs: uint64(m.TimeMs), Message: batch.AppendMessage(nil, m),
		})
	})
}

// Settle ends or extends deliveries, all or none.
func (s *Service) Settle(ctx context.Context, r *dcpb.TopicSettleRequest) (*dcpb.TopicSettleReply, error) {
	t, err := s.admit(r.Header)
	if err != nil {
		return nil, err
	}
	return &dcpb.TopicSettleReply{}, t.ask(ctx, r.Topic, r.Group, func(round *queue.Round) error { return round.Settle(r) })
}

// Wait puts a reader at the end of the line, and answers when it is to ask again.
func (s *Service) Wait(r *dcpb.TopicGroupRequest, stream dcpb.Topics_WaitServer) error {
	t, sign, leave, err := s.admitStream(r.Header)
	if err != nil {
		return err
	}
	defer leave()
	w := &waiter{who: t.reader(r.Header, r.Reader), bell: newBell()}
	var line *list.List
	var place *list.Element
	if err := t.withDealer(r.Topic.GetId(), r.Group, func(d *dealer) { line, place = &d.line, d.line.PushBack(w) }); err != nil {
		return err
	}
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		line.Remove(place)
	}()
	err = t.replica.Local(func(rd storage.Reader) error { // of what changes from now on the line hears
		_, err := topic.StateAt(rd, r.Topic.GetId(), r.Topic.GetVersion())
		if err == nil {
			_, err = topic.Group(rd, r.Topic.GetId(), r.Group)
		}
		return err
	})
	for rung := false; err == nil && !rung; {
		if rung, err = t.await(stream.Context(), w.bell, sign); err == nil {
			err = stream.Send(&dcpb.TopicWaitReply{Ready: rung})
		}
	}
	return err
}
