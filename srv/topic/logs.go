package topic

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

const (
	fetchBytes   = dc.MiB // bounds an answer, about: as stored, and as in the file `log`
	fetchRecords = 4096
)

// Stat gives a topic's settings and how its partitions here stand, or the settings of one consumer group.
func (s *Service) Stat(ctx context.Context, r *dcpb.TopicStatRequest) (*dcpb.TopicStatReply, error) {
	t, err := s.admit(r.Header)
	if err != nil {
		return nil, err
	}
	if err := s.awaitGrowth(ctx, r); err != nil {
		return nil, err
	}
	out, asked, lease := &dcpb.TopicStatReply{}, time.Now(), t.leaseDir(r)
	return out, s.view(ctx, r.Header, r.Topic, func(rd storage.Reader, st *command.TopicState) error {
		if st.Settings.TemporaryMs == 0 { // it may have been set since the grant
			out.DirLeaseNs = int64(lease)
		}
		if r.Group != "" {
			g, err := topic.Group(rd, r.Topic, r.Group)
			out.Group = g.GetSettings()
			return err
		}
		out.State, out.ShortLease = st, t.leaseEnds(r, asked)
		if st.Settings.Safeguards.GetQuotaBytes() > 0 {
			out.UsedBytes = topic.UsedBytes(rd, r.Topic, st, t.replica.Group())
		}
		for _, n := range topic.Local(st.Settings, dc.GroupID(r.Header.Group)) {
			p := topic.ReadPartition(rd, r.Topic, n)
			gone, goneBytes, err := deleted(rd, p)
			if err != nil {
				return err
			}
			out.Partitions = append(out.Partitions, &dcpb.TopicPartition{
				Partition: n, FirstOffset: p.First, NextOffset: p.Next(),
				FirstByte: p.FirstByte() + goneBytes, NextByte: p.Head.Next.Byte, Messages: p.Messages() - gone,
				Delayed: p.Delayed, StoredBytes: p.StoredBytes(), LastMs: p.Head.Next.TimeMs,
				Compactions: p.Compactions,
			})
		}
		return nil
	})
}

// Fetch reads records of a partition; none only at its end.
func (s *Service) Fetch(ctx context.Context, r *dcpb.TopicFetchRequest) (*dcpb.TopicFetchReply, error) {
	out := &dcpb.TopicFetchReply{}
	read := func(rd storage.Reader, _ *command.TopicState) error { return fetch(rd, r, out) }
	if !r.AnyReplica {
		return out, s.view(ctx, r.Header, r.Topic.GetId(), read)
	}
	return out, s.nearby(r, read)
}

// Skim is Fetch of any replica, for this node's own client. It hands fn the batches that Fetch would give, each with the byte of the file `log`
// that it begins at; a batch is valid only during that call.
// It passes no guard, so it refuses a caller whom the guard would have to check.
func (s *Service) Skim(r *dcpb.TopicFetchRequest, fn func(at uint64, batch []byte)) error {
	if p := rpc.Principal(r.Header); p.NeedsModes() || !s.cfg.Auth.Rules().Free(p, "topics") {
		return dc.Denied
	}
	return s.nearby(r, func(rd storage.Reader, _ *command.TopicState) error {
		return storage.Skim(rd, func(rd storage.Reader) error {
			_, err := walk(rd, r, func(rec *topic.Record) { fn(rec.At.Byte, rec.Batch) })
			return err
		})
	})
}

// nearby is view on what this node's replica has, leader or not.
func (s *Service) nearby(r *dcpb.TopicFetchRequest, fn func(storage.Reader, *command.TopicState) error) error {
	if _, err := rpc.Authorize(r.Header, dc.VerbRead, "topics"); err != nil {
		return err
	}
	here, ok := s.cfg.Local(dc.GroupID(r.Header.Group))
	if !ok {
		return notLeading(dc.GroupID(r.Header.Group))
	}
	return here.Local(inTopic(r.Topic.GetId(), fn))
}

func fetch(rd storage.Reader, r *dcpb.TopicFetchRequest, out *dcpb.TopicFetchReply) (err error) {
	if r.MinTimestampMs > 0 {
		p := topic.ReadPartition(rd, r.Topic.GetId(), r.Partition)
		offset := p.SkipEarlier(rd, r.GetOffset(), r.MinTimestampMs)
		out.Skipped = offset > max(r.GetOffset(), p.Oldest().First.Offset)
		r = &dcpb.TopicFetchRequest{
			Topic: r.Topic, Partition: r.Partition, From: &dcpb.TopicFetchRequest_Offset{Offset: offset},
			AboutBytes: r.AboutBytes,
		}
	}
	out.NextOffset, err = walk(rd, r, func(rec *topic.Record) {
		if len(out.Records) == 0 {
			out.Byte = rec.At.Byte
		}
		out.Records = append(out.Records, &command.TopicRecord{Offset: rec.Offset, TimeMs: rec.TimeMs, Batch: rec.Batch})
	})
	return err
}

// walk calls fn for the records of one answer, and gives the offset to go on with.
func walk(rd storage.Reader, r *dcpb.TopicFetchRequest, fn func(*topic.Record)) (next uint64, err error) {
	p := topic.ReadPartition(rd, r.Topic.GetId(), r.Partition)
	start, err := startOf(p, r)
	if err != nil {
		return 0, err
	}
	left, records := int(min(r.AboutBytes, fetchBytes)), 0
	for rec := range p.Records(rd, func(m topic.Mark) bool { return start(m) || m.Offset <= p.First }) {
		if rec, err = restOf(rec, p.First); err != nil {
			return 0, err
		}
		if from, byByte := r.From.(*dcpb.TopicFetchRequest_Byte); byByte && records == 0 && from.Byte < rec.At.Byte {
			return 0, errRemoved
		}
		fn(rec)
		records++
		if left -= max(len(rec.Batch), int(rec.LogBytes)); left <= 0 || records == fetchRecords {
			return rec.Offset + rec.Span, nil
		}
	}
	return max(p.Next(), r.GetOffset()), nil
}

var errRemoved = dc.Errorf(dc.Stale, "", "",
	"this part of the log was removed by the topic's retention since it was opened; open it again, or "+
		"read p/*/log or .dc/fetch, which start each partition at its oldest remaining message")

// startOf refuses to read on where something is gone: the reader would miss it without knowing.
func startOf(p *topic.Partition, r *dcpb.TopicFetchRequest) (topic.Start, error) {
	switch from := r.From.(type) {
	case *dcpb.TopicFetchRequest_TimeMs:
		return topic.AtTime(from.TimeMs), nil
	case *dcpb.TopicFetchRequest_Byte:
		if r.Compactions > p.Compactions || r.Compactions < p.Compactions && from.Byte < p.CompactedByte {
			return nil, dc.Errorf(dc.Stale, "", "", "this part of the log was compacted since it was opened; open it again")
		}
		if from.Byte < p.FirstByte() {
			return nil, errRemoved
		}
		return topic.AtByte(from.Byte), nil
	}
	if r.Exact && r.GetOffset() < p.First {
		return nil, dc.Errorf(dc.Stale, "", "", "messages %d to %d of partition %d were removed by the topic's retention before they were read", r.GetOffset(), p.First-1, r.Partition)
	}
	return topic.AtOffset(r.GetOffset()), nil
}

// Follow sends a partition from an offset on, and then what is appended. It ends when this node stops leading or the topic's settings change.
func (s *Service) Follow(r *dcpb.TopicFetchRequest, stream dcpb.Topics_FollowServer) error {
	t, sign, leave, err := s.admitStream(r.Header)
	if err != nil {
		return err
	}
	defer leave()
	id := r.Topic.GetId()
	news, stop := t.listen(topic.Appended{Topic: id, Partition: r.Partition}, topic.Changed{Topic: id})
	defer stop()
	from := &dcpb.TopicFetchRequest_Offset{Offset: r.GetOffset()}
	next := &dcpb.TopicFetchRequest{Topic: r.Topic, Partition: r.Partition, From: from, Exact: r.Exact, AboutBytes: r.AboutBytes}
	for rung := false; ; {
		out := &dcpb.TopicFetchReply{}
		// What this replica has applied is committed; a leader that was deposed only shows less of it.
		err := t.replica.Local(func(rd storage.Reader) error {
			if _, err := topic.StateAt(rd, id, r.Topic.GetVersion()); err != nil {
				return err
			}
			return fetch(rd, next, out)
		})
		if err == nil && (len(out.Records) > 0 || !rung) {
			err = stream.Send(out)
		}
		from.Offset, next.Exact, rung = out.NextOffset, true, true
		if err == nil && len(out.Records) == 0 {
			rung, err = t.await(stream.Context(), news, sign)
		}
		if err != nil {
			return err
		}
	}
}

// admitStream admits a request that will wait. sign says when its caller is to hear that this node lives.
func (s *Service) admitStream(h *dcpb.Header) (t *term, sign <-chan time.Time, leave func(), err error) {
	if t, err = s.admit(h); err != nil {
		return nil, nil, nil, err
	}
	if t.streams.Add(1) > dc.MaxTopicWaiters {
		t.streams.Add(-1)
		return nil, nil, nil, dc.Errorf(dc.Busy, "", "", "%d readers wait for topics of group %s, the limit (MaxTopicWaiters)", dc.MaxTopicWaiters, dc.GroupID(h.Group))
	}
	tick := time.NewTicker(dc.TopicLifeSign)
	return t, tick.C, func() { tick.Stop(); t.streams.Add(-1) }, nil
}
