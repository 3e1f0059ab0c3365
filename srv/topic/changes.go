package topic

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/machine/topic"
)

// checkBroker admits a call that a Kafka broker makes in its own name.
func (s *Service) checkBroker(h *dcpb.Header) error {
	if !rpc.Principal(h).Daemon() {
		return dc.Errorf(dc.Denied, "", "", "only daemons may make this call")
	}
	return s.cfg.Formats.Check(dc.Format014)
}

// Changes returns the topics whose settings or bounds are not those of the request, or that are gone.
func (s *Service) Changes(ctx context.Context, r *dcpb.TopicChangesRequest) (*dcpb.TopicChangesReply, error) {
	t, _, leave, err := s.admitStream(r.Header)
	if err != nil {
		return nil, err
	}
	defer leave()
	if err := s.checkBroker(r.Header); err != nil {
		return nil, err
	}
	out := &dcpb.TopicChangesReply{}
	compare := func(rd storage.Reader) error {
		out.Topics = changedTopics(rd, r.Known)
		return nil
	}
	if r.WaitMs == 0 {
		return out, t.replica.View(ctx, compare)
	}
	events := make([]any, 0, 2*len(r.Known))
	for _, b := range r.Known {
		events = append(events, topic.Changed{Topic: b.Topic}, topic.Appended{Topic: b.Topic, Partition: b.Partition})
	}
	news, stop := t.listen(events...)
	defer stop()
	timer := time.NewTimer(min(time.Duration(r.WaitMs)*time.Millisecond, dc.TopicLifeSign))
	defer timer.Stop()
	for {
		if err := t.replica.Local(compare); err != nil || len(out.Topics) > 0 {
			return out, err
		}
		if rung, err := t.await(ctx, news, timer.C); !rung {
			return out, err
		}
	}
}

// changedTopics reads a topic's settings once for those of its partitions that are adjacent.
func changedTopics(rd storage.Reader, known []*dcpb.TopicBounds) (changed []uint64) {
	for i, b := range known {
		if len(changed) > 0 && changed[len(changed)-1] == b.Topic {
			continue
		}
		var err error
		if i == 0 || known[i-1].Topic != b.Topic {
			_, err = topic.StateAt(rd, b.Topic, b.Version)
		}
		p := topic.ReadPartition(rd, b.Topic, b.Partition)
		if err != nil || p.First != b.FirstOffset || p.Next() != b.NextOffset {
			changed = append(changed, b.Topic)
		}
	}
	return changed
}
