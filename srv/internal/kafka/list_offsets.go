package kafka

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"missingos/srv/client"
)

// What ListOffsets takes in the place of a timestamp.
const (
	latestOffset   = -1
	earliestOffset = -2
)

// searchesAtOnce is how many partitions of one request are searched by time at once.
const searchesAtOnce = 8

func (c *conn) listOffsets(ctx context.Context, r *kmsg.ListOffsetsRequest) kmsg.Response {
	topics := reading{}
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			topics.add(t.Topic, p.Partition)
		}
	}
	diverted, to := c.diverted(ctx)
	c.findBounds(ctx, topics)
	response := kmsg.NewPtrListOffsetsResponse()
	var running errgroup.Group
	running.SetLimit(searchesAtOnce)
	for _, t := range r.Topics {
		answers := make([]kmsg.ListOffsetsResponseTopicPartition, len(t.Partitions))
		response.Topics = append(response.Topics, kmsg.ListOffsetsResponseTopic{Topic: t.Topic, Partitions: answers})
		for i, p := range t.Partitions {
			if b := topics[t.Topic].bounds[uint32(p.Partition)]; b.Err == nil && p.Timestamp == latestOffset {
				if to != c.cfg.Node && slices.Contains(diverted, t.Topic) {
					answers[i] = kmsg.NewListOffsetsResponseTopicPartition()
					answers[i].Partition, answers[i].ErrorCode = p.Partition, kerr.NotLeaderForPartition.Code
					continue
				}
				c.newcomer.toldEnd(t.Topic, p.Partition, b.Next)
			}
			running.Go(func() error {
				offset, ms, err := c.findOffset(ctx, topics[t.Topic], uint32(p.Partition), p.Timestamp)
				answers[i] = kmsg.ListOffsetsResponseTopicPartition{
					Partition: p.Partition, ErrorCode: readCode(err), Offset: offset, Timestamp: ms, LeaderEpoch: -1,
				}
				if offset >= 0 && p.MaxNumOffsets > 0 {
					answers[i].OldStyleOffsets = []int64{offset}
				}
				return nil
			})
		}
	}
	_ = running.Wait() // the answers have the errors
	return response
}

// findOffset returns -1 for an offset or a timestamp that there is not.
func (c *conn) findOffset(ctx context.Context, t *readTopic, partition uint32, ms int64) (offset, at int64, _ error) {
	switch b := t.bounds[partition]; {
	case b.Err != nil:
		return -1, -1, b.Err
	case ms == latestOffset:
		return int64(b.Next), -1, nil
	case ms == earliestOffset:
		return int64(b.First), -1, nil
	case ms < 0: // later versions give these a meaning
		return -1, -1, kerr.UnsupportedVersion
	}
	if err := c.fetchMemory.Acquire(ctx, pageMemory); err != nil {
		return -1, -1, kerr.RequestTimedOut
	}
	defer c.fetchMemory.Release(pageMemory)
	from := client.TopicCursor{Partition: partition, Offset: t.bounds[partition].First}
	return c.cfg.Topics.FindTimestampFrom(ctx, t.d, from, ms)
}
