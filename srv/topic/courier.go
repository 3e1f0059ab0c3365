package topic

import (
	"context"
	"errors"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// askFullEvery is how often a group without room is asked whether it has some again.
const askFullEvery = time.Second

// A courier carries the parcels for one other group there, in order.
type courier struct {
	to      dc.GroupID
	bell    bell
	noSpace string // what that group last said; written under term.mu
}

func (t *term) postedLocked(to dc.GroupID) {
	if c := t.couriers[to]; c != nil {
		c.bell.ring()
	} else if !t.ended {
		c = &courier{to: to, bell: newBell()}
		t.couriers[to] = c
		t.start(func(ctx context.Context) {
			t.chore(ctx,
				"relay "+
					"the "+
					"outbox "+
					"to "+
					""+to.String(), c.bell, func(ctx context.Context) (time.Duration, error) { return t.carry(ctx, c) })
		})
	}
}

func (t *term) carry(ctx context.Context, c *courier) (time.Duration, error) {
	load := &command.TopicDeliver{First: &command.TopicTicket{Group: uint64(t.replica.Group())}}
	err := t.replica.Local(func(rd storage.Reader) error {
		load.First.Number, load.Parcels = topic.Parcels(rd, c.to)
		return nil
	})
	if err != nil || len(load.Parcels) == 0 && c.noSpace == "" {
		return never, err
	}
	reply, err := t.cfg.Post.Deliver(ctx, c.to, load)
	if err != nil {
		return 0, err
	}
	t.mu.Lock()
	c.noSpace = reply.NoSpace
	t.mu.Unlock()
	if len(load.Parcels) == 0 {
		return askFullEvery, nil
	}
	last := &command.TopicTicket{Group: uint64(c.to), Number: load.First.Number + uint64(len(load.Parcels)) - 1}
	_, err = t.decide(ctx, &command.TopicCommand{Op: &command.TopicCommand_Delivered{Delivered: last}})
	return 0, err
}

// checkRoom refuses parts for a group that has said that it is full.
func (t *term) checkRoom(parts []*command.TopicPart) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, part := range parts {
		if c := t.couriers[dc.GroupID(part.Group)]; c != nil && c.noSpace != "" {
			return dc.Errorf(dc.NoSpace, "", "", "%s", c.noSpace)
		}
	}
	return nil
}

// Deliver applies the parcels of another group. They are promised, and the drop that makes room may be among them, so they may use the disk's reserve;
// the sender is then told to accept no more.
func (s *Service) Deliver(ctx context.Context, r *dcpb.TopicDeliverRequest) (*dcpb.TopicDeliverReply, error) {
	t, err := s.admit(r.Header)
	if err != nil {
		return nil, err
	}
	if !rpc.Principal(r.Header).Daemon() {
		return nil, dc.Errorf(dc.Denied, "", "", "only daemons may relay outbox entries")
	}
	c, reply := &command.TopicCommand{Op: &command.TopicCommand_Deliver{Deliver: r.Parcels}}, &dcpb.TopicDeliverReply{}
	if _, err = t.propose(ctx, dc.RequestID{}, c); errors.Is(err, dc.NoSpace) {
		reply.NoSpace = err.Error()
		_, err = t.decide(ctx, c)
	}
	return reply, err
}

// Receipt blocks until a parcel is applied here, and gives its result.
func (s *Service) Receipt(ctx context.Context, r *dcpb.TopicReceiptRequest) (result *command.TopicResult, err error) {
	t, err := s.admit(r.Header)
	if err != nil {
		return nil, err
	}
	received, stop := t.listen(topic.Received{From: dc.GroupID(r.From.GetGroup())})
	defer stop()
	for {
		err := t.replica.Local(func(rd storage.Reader) error {
			result = topic.Receipt(rd, r.From)
			return nil
		})
		if err != nil || result != nil {
			return result, err
		}
		if _, err := t.await(ctx, received, nil); err != nil {
			return nil, err
		}
	}
}
