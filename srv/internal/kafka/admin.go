package kafka

import (
	"cmp"
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

const (
	topicMode = 0o755 // as after mkdir with the usual umask
	copies    = 3     // that a group has, in a cluster of that many members
)

// create makes a topic, and removes it again if its settings fail.
func (c *conn) create(ctx context.Context, name string, wanted client.TopicSettings) error {
	if wanted.Partitions > 1 { // making their groups can take seconds, in which no client must see a single partition
		if _, err := c.topic(ctx, name); err == nil {
			return dc.Errorf(dc.Exists, "topic.mkdir", name, "the topic exists")
		}
		if _, err := c.cfg.Topics.AwaitGroups(ctx, wanted.Partitions); err != nil {
			return err
		}
	}
	d, err := c.cfg.Topics.Create(ctx, name, topicMode)
	if err != nil {
		return err
	}
	err = c.cfg.Topics.Set(ctx, d, func(s *client.TopicSettings) error {
		s.Partitions, s.Framing, s.Compact = max(s.Partitions, wanted.Partitions), message.Length, wanted.Compact
		s.Retention, s.RetentionBytes, s.Kafka = wanted.Retention, wanted.RetentionBytes, wanted.Kafka
		s.MaxMessageBytes, s.AppendTime = wanted.MaxMessageBytes, wanted.AppendTime
		s.SegmentBytes = cmp.Or(wanted.SegmentBytes, s.SegmentBytes)
		return nil
	})
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), dc.OpTimeout)
		defer cancel()
		_ = c.cfg.Topics.Drop(ctx, d, true) // the caller learns the first error
	}
	return err
}

func checkPartitions(n int32, assigned bool) error {
	switch {
	case assigned:
		return refuse(kerr.InvalidReplicaAssignment, "the cluster places the replicas itself")
	case n < 1 || n > dc.MaxTopicPartitions:
		return refuse(kerr.InvalidPartitions, "a topic has 1 to %d partitions (MaxTopicPartitions)", dc.MaxTopicPartitions)
	}
	return nil
}

func (c *conn) createTopics(ctx context.Context, r *kmsg.CreateTopicsRequest) kmsg.Response {
	response := kmsg.NewPtrCreateTopicsResponse()
	response.Topics = make([]kmsg.CreateTopicsResponseTopic, len(r.Topics))
	forEach(len(r.Topics), func(i int) {
		err := c.createTopic(ctx, &r.Topics[i], r.ValidateOnly)
		response.Topics[i] = kmsg.CreateTopicsResponseTopic{
			Topic: r.Topics[i].Topic, ErrorCode: code(err), ErrorMessage: errorMessage(err),
			NumPartitions: -1, ReplicationFactor: -1,
		}
		if err == nil {
			describeCreated(&r.Topics[i], &response.Topics[i])
			response.Topics[i].TopicID, _ = c.shownID(ctx, r.Topics[i].Topic) // one that was only validated has none
		}
	})
	return response
}

func describeCreated(t *kmsg.CreateTopicsRequestTopic, out *kmsg.CreateTopicsResponseTopic) {
	out.NumPartitions, out.ReplicationFactor = max(1, t.NumPartitions), copies
	for _, config := range configsOfNew(t).describe() {
		out.Configs = append(out.Configs,
			kmsg.CreateTopicsResponseTopicConfig{Name: config.Name, Value: config.Value, Source: int8(config.Source)})
	}
}

func configsOfNew(t *kmsg.CreateTopicsRequestTopic) configs {
	wanted := configs{}
	for _, config := range t.Configs {
		wanted.set(config.Name, config.Value)
	}
	return wanted
}

func (c *conn) createTopic(ctx context.Context, t *kmsg.CreateTopicsRequestTopic, validateOnly bool) error {
	partitions := t.NumPartitions
	if partitions == -1 {
		partitions = 1
	}
	if err := cmp.Or(checkTopicName(t.Topic), checkPartitions(partitions, len(t.ReplicaAssignment) > 0)); err != nil {
		return err
	}
	if t.ReplicationFactor != -1 && (t.ReplicationFactor < 1 || t.ReplicationFactor > copies) {
		return refuse(kerr.InvalidReplicationFactor, "topics have %d copies; ask for that many, fewer, or -1", copies)
	}
	settings := client.TopicSettings{Partitions: int(partitions)}
	if err := c.configure(&settings, configsOfNew(t)); err != nil {
		return err
	}
	if !validateOnly {
		return c.create(ctx, t.Topic, settings)
	}
	switch _, err := c.stat(ctx, t.Topic); {
	case err == nil:
		return refuse(kerr.TopicAlreadyExists, "the topic exists")
	case errors.Is(err, dc.NotFound):
		return nil
	default:
		return err
	}
}

func (c *conn) createPartitions(ctx context.Context, r *kmsg.CreatePartitionsRequest) kmsg.Response {
	response := kmsg.NewPtrCreatePartitionsResponse()
	response.Topics = make([]kmsg.CreatePartitionsResponseTopic, len(r.Topics))
	forEach(len(r.Topics), func(i int) {
		err := c.grow(ctx, &r.Topics[i], r.ValidateOnly)
		response.Topics[i] = kmsg.CreatePartitionsResponseTopic{
			Topic: r.Topics[i].Topic, ErrorCode: code(err), ErrorMessage: errorMessage(err),
		}
	})
	return response
}

var errOnlyValidated = errors.New("only validated")

func (c *conn) grow(ctx context.Context, t *kmsg.CreatePartitionsRequestTopic, validateOnly bool) error {
	d, err := c.topic(ctx, t.Topic)
	if err = cmp.Or(err, checkPartitions(t.Count, len(t.Assignment) > 0)); err != nil {
		return err
	}
	var refused error
	err = c.cfg.Topics.Set(ctx, d, func(s *client.TopicSettings) error {
		if int(t.Count) <= s.Partitions {
			refused = refuse(kerr.InvalidPartitions, "the topic has %d partitions already", s.Partitions)
		}
		if refused != nil || validateOnly {
			return errOnlyValidated
		}
		// Kafka's limit is for each partition.
		s.RetentionBytes, s.Partitions = s.RetentionBytes/uint64(s.Partitions)*uint64(t.Count), int(t.Count)
		return nil
	})
	if errors.Is(err, errOnlyValidated) {
		return refused
	}
	return err
}

func (c *conn) deleteTopics(ctx context.Context, r *kmsg.DeleteTopicsRequest) kmsg.Response {
	response := kmsg.NewPtrDeleteTopicsResponse()
	for _, name := range r.TopicNames { // before version 6
		r.Topics = append(r.Topics, kmsg.DeleteTopicsRequestTopic{Topic: &name})
	}
	response.Topics = make([]kmsg.DeleteTopicsResponseTopic, len(r.Topics))
	forEach(len(r.Topics), func(i int) {
		t := r.Topics[i]
		err := c.deleteTopic(ctx, t)
		response.Topics[i] = kmsg.DeleteTopicsResponseTopic{
			Topic: t.Topic, TopicID: t.TopicID, ErrorCode: code(err), ErrorMessage: errorMessage(err),
		}
	})
	return response
}

func (c *conn) deleteTopic(ctx context.Context, t kmsg.DeleteTopicsRequestTopic) (err error) {
	var d client.Descriptor
	switch {
	case t.Topic == nil:
		d, err = c.topicByID(ctx, t.TopicID)
	case t.TopicID == topicID{}:
		d, err = c.topic(ctx, *t.Topic)
	default:
		err = refuse(kerr.InvalidRequest, "give the name of a topic or its id, not both")
	}
	if err != nil {
		return err
	}
	return c.cfg.Topics.Drop(ctx, d, false)
}
