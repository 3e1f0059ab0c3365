package queue

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/batch"
	"missingos/storage/machine/topic"
)

// takeBytes bounds the messages of one answer, but for the last.
const takeBytes = dc.MiB

var errTooMany = dc.Errorf(dc.TooLarge, "", "", "at most %d messages at a time (MaxTopicTake)", dc.MaxTopicTake)

// Take acknowledges what a reader is done with and leases what it asks for, or less. The answer is packed.
func (r *Round) Take(req *dcpb.TopicTakeRequest, who *Reader) (*dcpb.TopicTakeReply, error) {
	if req.Count > dc.MaxTopicTake || tooMany(req.Ack) {
		return nil, errTooMany
	}
	if err := topic.CheckVersion(r.topic, req.Topic.GetVersion()); err != nil {
		return nil, err
	}
	if r.group.Fence != nil {
		return nil, dc.Errorf(dc.Busy, "", "", "Kafka's clients use this consumer group; make another one to read files")
	}
	out := &dcpb.TopicTakeReply{}
	for id := range leases(req.Ack) {
		f := r.leased(id)
		if f == nil && req.LateAck {
			f = r.lapsed(id)
		}
		if f == nil {
			out.LostAcks++
			continue
		}
		r.ack(f)
	}
	if req.Repeated {
		if r.takeAgain(out, req, who); out.Count > 0 {
			return out, nil
		}
	}
	for out.Count < req.Count && len(out.Packed) < takeBytes && r.bytes < 2*roundBytes && len(r.q.changed) < 2*roundFlights {
		if out.Count == 0 {
			r.admit(int(req.Count))
		}
		f := r.q.ready.top()
		if f == nil {
			break
		}
		r.q.progress.LastLease++
		if r.Statistics && f.Deliveries > 0 {
			r.q.progress.Redelivered++
		}
		f.Deliveries, f.Lease, f.Token = f.Deliveries+1, r.q.progress.LastLease, req.Token
		r.deliver(out, req, f, who, min(int(req.Count), r.q.Ready()))
	}
	return out, nil
}

// takeAgain gives what an attempt has leased whose answer was lost.
func (r *Round) takeAgain(out *dcpb.TopicTakeReply, req *dcpb.TopicTakeRequest, who *Reader) {
	taken := slices.DeleteFunc(slices.Clone(r.q.timed.all), func(f ranked) bool {
		return !f.Phase.Held() || f.Token != req.Token
	})
	slices.SortFunc(taken, func(a, b ranked) int { return cmp.Compare(a.Lease, b.Lease) })
	for _, f := range taken {
		r.deliver(out, req, f.flight, who, len(taken))
	}
}

// deliver leases a flight and adds it to an answer that will have about so many.
func (r *Round) deliver(out *dcpb.TopicTakeReply, req *dcpb.TopicTakeRequest, f *flight, who *Reader, about int) {
	m := r.content(f)
	if m == nil {
		return
	}
	f.reader, m.Partition = who, f.partition
	phase := topic.Leased // the first is mostly read at once, and counts unless its reader says otherwise
	if req.Prefetch && out.Count > 0 {
		phase = topic.Prefetched
	}
	r.move(f, phase, r.group.Settings.GetVisibilityMs())
	out.Packed = batch.AppendDelivery(out.Packed, batch.Delivery{Lease: f.Lease, Count: uint32(f.Deliveries)}, m)
	if out.Count++; out.Count == 1 {
		out.Packed = slices.Grow(out.Packed, min((about-1)*(len(out.Packed)+4), takeBytes)) // later numbers may be longer
	}
}

// A lease names one delivery.
type lease struct {
	place
	number uint64
}

// leases yields the deliveries of runs.
func leases(runs []*dcpb.TopicLease) iter.Seq[lease] {
	return func(yield func(lease) bool) {
		for _, run := range runs {
			for i := range uint64(run.More) + 1 {
				if !yield(lease{place{run.Partition, run.Offset + i}, run.Lease + i}) {
					return
				}
			}
		}
	}
}

func tooMany(runs []*dcpb.TopicLease) bool {
	n := uint64(len(runs))
	for _, run := range runs {
		n += uint64(run.More)
	}
	return n > dc.MaxTopicTake
}

// leased finds the flight of a delivery that has not ended.
func (r *Round) leased(id lease) *flight {
	if f := r.q.flights.find(id.place); f != nil && f.Phase.Held() && f.Lease == id.number {
		return f
	}
	return nil
}

// lapsed finds the flight of a delivery that has ended, if its message waits and was not delivered again.
func (r *Round) lapsed(id lease) *flight {
	if f := r.q.flights.find(id.place); f != nil && f.Phase == topic.Waiting && f.Lease == id.number && f.Lease != 0 {
		return f
	}
	return nil
}

// mark moves a flight between the two phases in which it is held. The lease ends when it would have.
func (r *Round) mark(f *flight, phase topic.Phase) {
	if f.Phase != phase {
		f.Phase, r.matters = phase, true
		r.note(f)
	}
}

func (r *Round) ack(f *flight) {
	r.q.progress.Acked++
	r.move(f, topic.Done, 0)
}

// Settle ends or extends deliveries, all or none: dc.Stale if one has ended already.
func (r *Round) Settle(req *dcpb.TopicSettleRequest) error {
	if err := r.checkSettle(req); err != nil {
		return err
	}
	if req.Outcome == dcpb.TopicSettleRequest_OUTCOME_POSTPONE {
		r.postpone(req.Holder, time.Duration(req.ForMs)*time.Millisecond)
	} else if req.Outcome == dcpb.TopicSettleRequest_OUTCOME_EXTEND && req.Holder != 0 {
		r.outlast(req.Holder, req.ForMs)
	}
	for id := range leases(req.Ids) {
		switch f := r.leased(id); {
		case f == nil:
		case req.Outcome == dcpb.TopicSettleRequest_OUTCOME_ACK:
			r.ack(f)
		case req.Outcome == dcpb.TopicSettleRequest_OUTCOME_EXTEND:
			r.move(f, topic.Leased, cmp.Or(req.ForMs, r.group.Settings.GetVisibilityMs()))
		case req.Outcome == dcpb.TopicSettleRequest_OUTCOME_READ:
			r.mark(f, topic.Leased)
		case req.Outcome == dcpb.TopicSettleRequest_OUTCOME_NOT_READ_YET:
			r.mark(f, topic.Prefetched)
		case req.Outcome == dcpb.TopicSettleRequest_OUTCOME_UNREAD:
			f.Deliveries--
			r.move(f, topic.Waiting, 0)
		case r.spent(f):
			r.move(f, topic.Rejected, 0)
		case req.ForMs > 0:
			r.move(f, topic.Resting, req.ForMs)
		default:
			r.move(f, topic.Waiting, 0)
		}
	}
	return nil
}

func (r *Round) checkSettle(req *dcpb.TopicSettleRequest) error {
	if tooMany(req.Ids) {
		return errTooMany
	}
	if req.ForMs > uint64(dc.MaxTopicVisibility.Milliseconds()) {
		return dc.Errorf(dc.Invalid, "", "", "a message is held for up to %s at a time (MaxTopicVisibility)", dc.MaxTopicVisibility)
	}
	for id := range leases(req.Ids) {
		var excused bool
		switch req.Outcome {
		case dcpb.TopicSettleRequest_OUTCOME_ACK:
			// That it is gone is not enough: it may have been delivered again, and acknowledged by another.
			excused = req.Repeated && id.number > r.q.progress.LastLapsed && r.q.flights.find(id.place) == nil
		case dcpb.TopicSettleRequest_OUTCOME_NACK:
			excused = req.Repeated
		case dcpb.TopicSettleRequest_OUTCOME_UNREAD, dcpb.TopicSettleRequest_OUTCOME_READ,
			dcpb.TopicSettleRequest_OUTCOME_NOT_READ_YET:
			excused = true
		case dcpb.TopicSettleRequest_OUTCOME_EXTEND:
		default:
			return dc.Errorf(dc.Invalid, "", "", "unknown outcome %v", req.Outcome)
		}
		if !excused && r.leased(id) == nil {
			return dc.Errorf(dc.Stale, "", "", "message %d is not leased under %d any more: its visibility timeout has passed, or it was settled before", id.offset, id.number)
		}
	}
	return nil
}

// Stat tells how the consumer group stands; its members are those that hold messages, once for each time they took some.
func (r *Round) Stat(req *dcpb.TopicGroupRequest) (*dcpb.TopicGroupReply, error) {
	if err := topic.CheckVersion(r.topic, req.Topic.GetVersion()); err != nil {
		return nil, err
	}
	out, standing := &dcpb.TopicGroupReply{CreatedMs: r.group.CreatedMs}, map[uint32]*dcpb.TopicStanding{}
	for _, n := range r.local {
		p := r.partition(n)
		behind := min(p.Next()-p.cursor.Next, p.Messages())
		standing[n] = &dcpb.TopicStanding{Partition: n, Offset: p.cursor.Next, Next: p.cursor.Next, Lag: behind - min(behind, p.cursor.Ahead)}
		out.Partitions = append(out.Partitions, standing[n])
		for _, b := range p.cursor.Backlogs {
			s, first := standing[n], max(b.Next, p.First)
			s.Offset, s.Next = min(s.Offset, first), min(s.Next, first)
			s.Lag += min(b.Count, p.cursor.Next-first)
		}
	}
	out.Acked, out.Dead, out.Expired = r.q.progress.Acked, r.q.progress.Dead, r.q.progress.Expired
	held, unknown := map[*Reader]uint32{}, &Reader{}
	for f := range r.q.flights.all {
		s := standing[f.partition]
		switch {
		case f.Phase.Held():
			out.InFlight++
			held[cmp.Or(f.reader, unknown)]++
		case f.Offset < r.partition(f.partition).First:
			out.Expired++ // as it will be found to be
			continue
		case f.Deliveries > 0:
			out.InFlight++
			out.Returned++
		default:
			s.Next = min(s.Next, f.Offset)
		}
		s.Offset, s.Lag = min(s.Offset, f.Offset), s.Lag+1
	}
	if req.Members {
		for reader, n := range held {
			out.Members = append(out.Members, reader.Member(n))
		}
	}
	return out, nil
}
