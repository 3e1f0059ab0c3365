package kafka

import (
	"cmp"
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// noOffset is what clients are told of a partition without a commit. Committing it deletes an offset.
const noOffset = -1

func (c *conn) offsetDelete(ctx context.Context, r *kmsg.OffsetDeleteRequest) kmsg.Response {
	response := kmsg.NewPtrOffsetDeleteResponse()
	co, _, err := c.coordinatorOf(ctx, r.Group, "")
	if err == nil {
		err = c.checkGroupExists(ctx, r.Group)
	}
	if response.ErrorCode = groupCode(err); err != nil {
		return response
	}
	for _, t := range r.Topics {
		commit := &kmsg.OffsetCommitRequestTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			commit.Partitions = append(commit.Partitions,
				kmsg.OffsetCommitRequestTopicPartition{Partition: p.Partition, Offset: noOffset})
		}
		partitions, err := c.deleteOffsets(ctx, co, r.Group, commit)
		answer := kmsg.OffsetDeleteResponseTopic{Topic: t.Topic}
		for _, p := range commit.Partitions {
			answer.Partitions = append(answer.Partitions, kmsg.OffsetDeleteResponseTopicPartition{
				Partition: p.Partition, ErrorCode: groupCode(cmp.Or(err, checkCommit(p, partitions))),
			})
		}
		response.Topics = append(response.Topics, answer)
	}
	return response
}

func (c *conn) checkGroupExists(ctx context.Context, name string) error {
	d, err := c.describeGroup(ctx, name, c.groupIndex(ctx))
	if d.State == "Dead" {
		return kerr.GroupIDNotFound
	}
	return err
}

// deleteOffsets returns how many partitions the topic has.
func (c *conn) deleteOffsets(
	ctx context.Context, co *coordinator, group string, t *kmsg.OffsetCommitRequestTopic,
) (partitions uint32, _ error) {
	found, err := c.offsetsIn(ctx, group, []string{t.Topic}, nil)
	if err != nil {
		return 0, err
	}
	serial, err := co.DeleteOffsets(group, t.Topic)
	if err != nil {
		return 0, err
	}
	if len(found[t.Topic]) == 0 { // a commit would create the group
		st, err := c.stat(ctx, t.Topic)
		return uint32(len(st.Partitions)), err
	}
	return c.commitTopic(ctx, co, group, serial, t)
}

func (c *conn) deleteRecords(ctx context.Context, r *kmsg.DeleteRecordsRequest) kmsg.Response {
	response := kmsg.NewPtrDeleteRecordsResponse()
	for _, t := range r.Topics {
		d, st, refused := c.deletable(ctx, t.Topic)
		answers := make([]kmsg.DeleteRecordsResponseTopicPartition, len(t.Partitions))
		forEach(len(answers), func(i int) {
			first, err := int64(-1), refused
			if err == nil {
				first, err = c.deleteBefore(ctx, d, st, t.Partitions[i])
			}
			answers[i] = kmsg.DeleteRecordsResponseTopicPartition{
				Partition: t.Partitions[i].Partition, LowWatermark: first, ErrorCode: code(err),
			}
		})
		response.Topics = append(response.Topics, kmsg.DeleteRecordsResponseTopic{Topic: t.Topic, Partitions: answers})
	}
	return response
}

// deletable refuses a topic that is only compacted, as Kafka does.
func (c *conn) deletable(ctx context.Context, name string) (d client.Descriptor, st client.TopicStat, err error) {
	if d, err = c.topic(ctx, name); err == nil {
		st, err = c.stat(ctx, name)
	}
	if err == nil && !statedConfigs(st.Settings).hasPolicy("delete") {
		err = kerr.PolicyViolation
	}
	return d, st, err
}

// deleteBefore returns the partition's first offset, or -1 with an error.
func (c *conn) deleteBefore(
	ctx context.Context, d client.Descriptor, st client.TopicStat, r kmsg.DeleteRecordsRequestTopicPartition,
) (int64, error) {
	if r.Partition < 0 || int(r.Partition) >= len(st.Partitions) {
		return -1, kerr.UnknownTopicOrPartition
	}
	p, offset := st.Partitions[r.Partition], uint64(r.Offset) // another negative one is beyond the end
	if r.Offset == latestOffset {
		offset = p.Next
	}
	switch err := c.cfg.Topics.DeleteBefore(ctx, d, uint32(r.Partition), offset); {
	case errors.Is(err, dc.Range):
		return -1, kerr.OffsetOutOfRange
	case err != nil:
		return -1, err
	}
	return int64(max(p.First, offset)), nil
}
