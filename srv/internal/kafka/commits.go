package kafka

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/storage/command"
)

func (c *conn) offsetCommit(ctx context.Context, r *kmsg.OffsetCommitRequest) kmsg.Response {
	co, who, refused := c.coordinatorOf(ctx, r.Group, r.MemberID)
	who.Instance = text(r.InstanceID)
	response := kmsg.NewPtrOffsetCommitResponse()
	response.Topics = make([]kmsg.OffsetCommitResponseTopic, len(r.Topics))
	forEach(len(r.Topics), func(i int) {
		t, err := &r.Topics[i], refused
		var serial uint64
		var partitions uint32
		if err == nil {
			serial, err = co.Commit(who, r.Generation, t.Topic)
		}
		if err == nil {
			partitions, err = c.commitTopic(ctx, co, who.Group, serial, t)
		}
		answer := &response.Topics[i]
		answer.Topic = t.Topic
		for _, p := range t.Partitions {
			answer.Partitions = append(answer.Partitions, kmsg.OffsetCommitResponseTopicPartition{
				Partition: p.Partition, ErrorCode: groupCode(cmp.Or(err, checkCommit(p, partitions))),
			})
		}
	})
	return response
}

func checkCommit(p kmsg.OffsetCommitRequestTopicPartition, partitions uint32) error {
	switch {
	case uint32(p.Partition) >= partitions:
		return kerr.UnknownTopicOrPartition
	case len(text(p.Metadata)) > dc.MaxKafkaOffsetMetadata:
		return kerr.OffsetMetadataTooLarge
	}
	return nil
}

// commitTopic stores the offsets that pass checkCommit, and returns how many partitions the topic has.
func (c *conn) commitTopic(
	ctx context.Context, co *coordinator, group string, serial uint64, t *kmsg.OffsetCommitRequestTopic,
) (partitions uint32, _ error) {
	d, err := c.topic(ctx, t.Topic)
	if err != nil {
		return 0, err
	}
	offsets := map[int32]*command.TopicOffset{}
	for _, p := range t.Partitions {
		if checkCommit(p, dc.MaxTopicPartitions) == nil {
			offsets[p.Partition] = &command.TopicOffset{
				Partition: uint32(p.Partition), Offset: p.Offset, Metadata: []byte(text(p.Metadata)),
			}
		}
	}
	err = c.withRoom(ctx, co, d, func() (err error) {
		partitions, err = c.cfg.Topics.Commit(ctx, d, group, co.stamp(serial), slices.Collect(maps.Values(offsets)))
		return err
	})
	return partitions, err
}

func (c *conn) offsetFetch(ctx context.Context, r *kmsg.OffsetFetchRequest) kmsg.Response {
	if r.Version < 8 {
		return c.offsetsOfGroup(ctx, r)
	} else if c.tooManyGroups(len(r.Groups)) {
		return nil
	}
	response := kmsg.NewPtrOffsetFetchResponse()
	seen := map[string]bool{} // repeating a name must not multiply the response
	for _, g := range r.Groups {
		if seen[g.Group] {
			continue
		}
		seen[g.Group] = true
		one := &kmsg.OffsetFetchRequest{Version: r.Version, Group: g.Group}
		if g.Topics != nil { // nil asks for all
			one.Topics = []kmsg.OffsetFetchRequestTopic{}
		}
		for _, t := range g.Topics {
			one.Topics = append(one.Topics, kmsg.OffsetFetchRequestTopic{Topic: t.Topic, Partitions: t.Partitions})
		}
		found := c.offsetsOfGroup(ctx, one)
		answer := kmsg.OffsetFetchResponseGroup{Group: g.Group, ErrorCode: found.ErrorCode}
		for _, t := range found.Topics {
			topic := kmsg.OffsetFetchResponseGroupTopic{Topic: t.Topic}
			for _, p := range t.Partitions {
				topic.Partitions = append(topic.Partitions, kmsg.OffsetFetchResponseGroupTopicPartition(p))
			}
			answer.Topics = append(answer.Topics, topic)
		}
		response.Groups = append(response.Groups, answer)
	}
	return response
}

// offsetFetchCode is groupCode for OffsetFetch, where Java's consumer up to 3.8 and sarama give up after
// COORDINATOR_NOT_AVAILABLE.
func offsetFetchCode(err error) int16 {
	if c := groupCode(err); c != kerr.CoordinatorNotAvailable.Code {
		return c
	}
	return kerr.NotCoordinator.Code
}

func (c *conn) offsetsOfGroup(ctx context.Context, r *kmsg.OffsetFetchRequest) *kmsg.OffsetFetchResponse {
	asked := map[string][]int32{} // each partition once, so that repeating one cannot multiply its metadata
	for _, t := range r.Topics {
		asked[t.Topic] = append(asked[t.Topic], t.Partitions...)
	}
	var found map[string][]*command.TopicOffset
	co, _, err := c.coordinatorOf(ctx, r.Group, "")
	switch {
	case err != nil:
	case r.Topics == nil && r.Version >= 2:
		found, err = c.allOffsets(ctx, r.Group)
		for name, offsets := range found {
			for _, o := range offsets {
				if o.Offset != noOffset {
					asked[name] = append(asked[name], int32(o.Partition))
				}
			}
		}
	default:
		found, err = c.offsetsIn(ctx, r.Group, slices.Collect(maps.Keys(asked)), co)
	}
	response := kmsg.NewPtrOffsetFetchResponse()
	if response.ErrorCode = offsetFetchCode(err); err != nil && r.Version >= 2 {
		return response
	}
	for _, name := range slices.Sorted(maps.Keys(asked)) {
		t := kmsg.OffsetFetchResponseTopic{Topic: name}
		for _, n := range slices.Compact(slices.Sorted(slices.Values(asked[name]))) {
			p := kmsg.OffsetFetchResponseTopicPartition{
				Partition: n, Offset: -1, LeaderEpoch: -1, Metadata: new(""), ErrorCode: response.ErrorCode,
			}
			i := slices.IndexFunc(found[name], func(o *command.TopicOffset) bool { return o.Partition == uint32(n) })
			if i >= 0 {
				p.Offset, p.Metadata = found[name][i].Offset, new(string(found[name][i].Metadata))
			}
			t.Partitions = append(t.Partitions, p)
		}
		response.Topics = append(response.Topics, t)
	}
	if err == nil {
		c.expectStarts(ctx, r.Group, response.Topics)
	}
	return response
}

// offsetsIn returns a group's offsets in those of the topics that have the group, apart from the topics in which the
// call fails with one of the kinds to skip. With a coordinator it adds where that one's members have started.
func (c *conn) offsetsIn(
	ctx context.Context, group string, topics []string, co *coordinator, skip ...dc.Kind,
) (map[string][]*command.TopicOffset, error) {
	var mu sync.Mutex
	found := map[string][]*command.TopicOffset{}
	_, err := c.inTopics(ctx, topics, func(ctx context.Context, d client.Descriptor) error {
		var epoch uint64
		if co != nil && co.Reads(group, d.Name) {
			epoch = co.epoch
		}
		offsets, err := c.cfg.Topics.OffsetsOrStarts(ctx, d, group, epoch)
		if slices.ContainsFunc(skip, func(kind dc.Kind) bool { return errors.Is(err, kind) }) {
			return nil
		}
		if err == nil {
			mu.Lock()
			defer mu.Unlock()
			found[d.Name] = offsets
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return found, nil
}

// allOffsets is offsetsIn for all topics in which the caller may see the group.
func (c *conn) allOffsets(ctx context.Context, group string) (map[string][]*command.TopicOffset, error) {
	topics, err := c.listTopics(ctx)
	if err != nil {
		return nil, err
	}
	return c.offsetsIn(ctx, group, topics, nil, dc.Denied, dc.Busy)
}
