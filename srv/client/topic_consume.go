package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage/batch"
)

// TopicLease names one delivery of a message.
type TopicLease struct {
	Partition     uint32
	Offset, Lease uint64
}

// TopicDelivery is a message given to a reader until it is settled or its visibility timeout passes.
type TopicDelivery struct {
	ID         TopicLease
	Deliveries uint32 // this one counted
	Message    message.Message
}

// A Consumer is one reader of a consumer group. It holds nothing that must be closed. Its calls must not overlap.
type Consumer struct {
	// These may be set before the first call.

	// Prefetch says that the messages of a take after the first may never be read. Their deliveries count only once
	// they are settled or reported as [TopicRead].
	Prefetch bool
	// LateAcks, if set, lets Done count after a lease has run out, unless the message was delivered again or is dead.
	// It is called after acknowledgements were sent, with the number that came too late.
	LateAcks func(lost int)

	t     *Topics
	d     Descriptor
	group string
	id    uint64
	turn  atomic.Uint64 // which of the topic's Raft groups is asked first
	done  []TopicLease

	holder   uint32 // see SetHolder
	token    uint64 // of the takes since messages last came
	repeated bool   // one of them may have leased some whose answer was lost

	visibility time.Duration // see HandsOut; otherwise 0
}

// Consumer makes one.
func (t *Topics) Consumer(d Descriptor, group string) *Consumer {
	c := &Consumer{t: t, d: d, group: group, id: randomID(), token: randomID()}
	c.turn.Store(c.id >> 32)
	return c
}

// Done has deliveries acknowledged by the next Take or Next, up to dc.MaxTopicTake; those that are lost by then are passed over.
func (c *Consumer) Done(ids ...TopicLease) { c.done = append(c.done, ids...) }

// Take leases up to count messages, which may be 0, without waiting for any. It gives messages or an error, never both.
func (c *Consumer) Take(ctx context.Context, count int) (got []TopicDelivery, err error) {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	err = c.t.withLayout(ctx, c.d, func(l *layout) error {
		first := c.turn.Add(1) - 1
		ask := func(i, count int) (err error) {
			g := l.groups[(first+uint64(i))%uint64(len(l.groups))]
			got, err = c.takeFrom(ctx, l, g, uint32(count))
			return c.t.notYet(ctx, c.d, c.group, g, err)
		}
		for i := 1; i < len(l.groups); i++ { // acknowledgements first: a lease must not run while another group is waited for
			if err := ask(i, 0); err != nil {
				return err
			}
		}
		for i := 0; i < len(l.groups) && len(got) == 0; i++ {
			if err := ask(i, count); err != nil {
				return err
			}
		}
		return nil
	})
	return got, wrap(err, "topic.take", groupPath(c.d, c.group))
}

// takeFrom asks one Raft group, and acknowledges what is done there.
func (c *Consumer) takeFrom(ctx context.Context, l *layout, g dc.GroupID, count uint32) ([]TopicDelivery, error) {
	ack := c.t.leasesIn(l, g, c.done)
	if count == 0 && len(ack) == 0 {
		return nil, nil
	}
	prefetch := c.Prefetch && count > 1 && c.t.c.cfg.Formats.Check(dc.Format012) == nil
	reply, err := topicCall(ctx, c.t.c.Query, g, func(ctx context.Context, cc dcpb.TopicsClient, h *dcpb.Header) (*dcpb.TopicTakeReply, error) {
		reply, err := cc.Take(ctx, &dcpb.TopicTakeRequest{
			Header: h, Topic: l.ref, Group: c.group, Reader: c.id, Ack: ack, Count: count, Token: c.token, Repeated: c.repeated && count > 0, Packed: true,
			Prefetch: prefetch, LateAck: c.LateAcks != nil,
		})
		c.repeated = c.repeated || answerLost(err)
		return reply, err
	})
	if err != nil {
		return nil, err
	}
	if c.LateAcks != nil && len(ack) > 0 && !c.repeated { // a repeated request finds its own acks gone
		c.LateAcks(int(reply.LostAcks))
	}
	c.done = slices.DeleteFunc(c.done, func(id TopicLease) bool { return l.holds(g, id) })
	got, err := deliveries(reply)
	if len(got) > 0 {
		c.token, c.repeated = c.newToken(), false
		c.noteHandedOut(ctx)
	}
	return got, err
}

// deliveries reads an answer of either form: a leader before 0.10 does not pack.
func deliveries(reply *dcpb.TopicTakeReply) ([]TopicDelivery, error) {
	got := make([]TopicDelivery, 0, min(reply.Count, dc.MaxTopicTake))
	add := func(d batch.Delivery, m *message.Message) {
		got = append(got, TopicDelivery{ID: TopicLease{m.Partition, m.Offset, d.Lease}, Deliveries: d.Count, Message: *m})
	}
	if err := batch.EachDelivery(reply.Packed, add); err != nil {
		return nil, err
	}
	for _, d := range reply.Messages {
		m, err := batch.ReadMessage(d.Message)
		if err != nil {
			return nil, err
		}
		m.Partition, m.Offset, m.TimeMs = d.Id.Partition, d.Id.Offset, int64(d.TimeMs)
		add(batch.Delivery{Lease: d.Id.Lease, Count: d.Deliveries}, &m)
	}
	return got, nil
}

func answerLost(err error) bool {
	return err != nil && dc.KindOf(rpc.FromStatus(err)) == dc.Unavailable
}

func (l *layout) holds(g dc.GroupID, id TopicLease) bool {
	return id.Partition < l.partitions() && l.groupOf(id.Partition) == g
}

// leasesIn names those of ids that group g has; consecutive ones as one run, if all nodes know that.
func (t *Topics) leasesIn(l *layout, g dc.GroupID, ids []TopicLease) (out []*dcpb.TopicLease) {
	runs := len(ids) > 1 && (t.Runs == nil || t.Runs() == nil)
	var next TopicLease
	for _, id := range ids {
		switch {
		case !l.holds(g, id):
			continue
		case runs && len(out) > 0 && id == next:
			out[len(out)-1].More++
		default:
			out = append(out, &dcpb.TopicLease{Partition: id.Partition, Offset: id.Offset, Lease: id.Lease})
		}
		next = TopicLease{id.Partition, id.Offset + 1, id.Lease + 1}
	}
	return out
}

// Wait stands in line until there may be a message to take, ctx ends, or the consumer group is gone (dc.NotFound).
func (c *Consumer) Wait(ctx context.Context) error {
	err := c.t.withLayout(ctx, c.d, func(l *layout) error {
		open := func(ctx context.Context, cc dcpb.TopicsClient, h *dcpb.Header) (grpc.ServerStreamingClient[dcpb.TopicWaitReply], error) {
			return cc.Wait(ctx, &dcpb.TopicGroupRequest{Header: h, Topic: l.ref, Group: c.group, Reader: c.id})
		}
		return firstOf(ctx, len(l.groups), func(ctx context.Context, i int) error {
			err := listen(ctx, c.t.c, l.groups[i], open, func(r *dcpb.TopicWaitReply) bool { return !r.Ready })
			if err == nil {
				c.turn.Store(uint64(i))
			}
			return c.t.notYet(ctx, c.d, c.group, l.groups[i], err)
		})
	})
	return wrap(err, "topic.wait", groupPath(c.d, c.group))
}

// lastAnswerWait is how long a Take of Next goes on after its caller has given up: what it has leased would be nobody's until its timeout.
const lastAnswerWait = 2 * time.Second

// Next is Take, but blocks until there is a message, also while there is no leader. It may give messages a moment after ctx has ended.
func (c *Consumer) Next(ctx context.Context, count int) ([]TopicDelivery, error) {
	taking, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(lastAnswerWait, cancel) })()
	for ctx.Err() == nil {
		got, err := c.Take(taking, count)
		if len(got) > 0 {
			return got, nil
		}
		if err == nil {
			err = c.Wait(ctx)
		}
		if err != nil && !errors.Is(err, dc.Unavailable) {
			return nil, err
		}
	}
	return nil, wrap(ctx.Err(), "topic.take", groupPath(c.d, c.group))
}

// TopicOutcome is what a reader says of a delivery.
type TopicOutcome = dcpb.TopicSettleRequest_Outcome

// The outcomes.
const (
	TopicAck    = dcpb.TopicSettleRequest_OUTCOME_ACK    // done with
	TopicNack   = dcpb.TopicSettleRequest_OUTCOME_NACK   // to be delivered again, after the duration
	TopicExtend = dcpb.TopicSettleRequest_OUTCOME_EXTEND // still worked on: leased for the duration from now, or for the visibility timeout
	TopicUnread = dcpb.TopicSettleRequest_OUTCOME_UNREAD // never seen: to be delivered again, and this delivery not counted

	// These two leave the lease as it is, and say whether the delivery counts if the lease runs out.
	TopicRead       = dcpb.TopicSettleRequest_OUTCOME_READ
	TopicNotReadYet = dcpb.TopicSettleRequest_OUTCOME_NOT_READ_YET
)

// Settle says so of up to dc.MaxTopicTake deliveries. dc.Stale if one has ended already; then none in the same Raft group is settled.
func (t *Topics) Settle(ctx context.Context, d Descriptor, group string, outcome TopicOutcome, duration time.Duration, ids ...TopicLease) error {
	marks := outcome == TopicRead || outcome == TopicNotReadYet
	if len(ids) == 0 || marks && t.c.cfg.Formats.Check(dc.Format012) != nil {
		// Then every delivery counts from the start.
		return nil
	}
	if outcome == TopicExtend {
		t.handedOut.noteExtension(groupName{d.ID, group}, duration)
	}
	l, err := t.layoutWith(ctx, d, slices.MaxFunc(ids, func(a, b TopicLease) int { return cmp.Compare(a.Partition, b.Partition) }).Partition)
	if err != nil {
		return wrap(err, "topic.settle", groupPath(d, group))
	}
	err = together(len(l.groups), func(i int) error {
		there, repeated := t.leasesIn(l, l.groups[i], ids), false
		if len(there) == 0 {
			return nil
		}
		return t.c.Query(ctx, l.groups[i], func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
			_, err := dcpb.NewTopicsClient(cc).Settle(ctx, &dcpb.TopicSettleRequest{
				Header: h, Topic: d.ID, Group: group, Ids: there, Outcome: outcome, ForMs: inMillis(duration), Repeated: repeated,
			})
			repeated = repeated || answerLost(err)
			return err
		})
	})
	return wrap(err, "topic.settle", groupPath(d, group))
}
