package topic

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// sequenceOf names the caller as the producer's user, so that no other user can disturb the producer.
func sequenceOf(who dc.Principal, s *command.TopicSequence) *command.TopicSequence {
	return &command.TopicSequence{Producer: s.Producer, Epoch: s.Epoch, First: s.First, Uid: who.UID}
}

// awaitGrowth does the waiting that r asks for. It also ends when the topic changes.
func (s *Service) awaitGrowth(ctx context.Context, r *dcpb.TopicStatRequest) error {
	if r.WaitMs == 0 || len(r.Await) == 0 {
		return nil
	}
	if len(r.Await) > dc.MaxTopicPartitions {
		return dc.Errorf(dc.Invalid, "", "", "a topic has up to %d partitions (MaxTopicPartitions)",
			dc.MaxTopicPartitions)
	}
	t, _, leave, err := s.admitStream(r.Header)
	if err != nil {
		return err
	}
	defer leave()
	events := []any{topic.Changed{Topic: r.Topic}}
	for _, c := range r.Await {
		events = append(events, topic.Appended{Topic: r.Topic, Partition: c.GetPartition()})
	}
	news, stop := t.listen(events...)
	defer stop()
	grown := false
	err = t.replica.Local(inTopic(r.Topic, func(rd storage.Reader, _ *command.TopicState) error {
		for _, c := range r.Await {
			grown = grown || topic.ReadPartition(rd, r.Topic, c.GetPartition()).Next() > c.GetNext()
		}
		return nil
	}))
	if err != nil || grown {
		return err
	}
	timer := time.NewTimer(min(time.Duration(r.WaitMs)*time.Millisecond, dc.TopicLifeSign))
	defer timer.Stop()
	_, err = t.await(ctx, news, timer.C)
	return err
}
