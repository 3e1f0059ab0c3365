package client

import (
	"context"
	"errors"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// What the coordinator of Kafka's consumer groups needs. All of it needs the format of 0.13.

// coordinatingGroup is the topic group that every cluster has.
const coordinatingGroup = "topic/0"

// TopicLeaders is the topic groups that this node leads; the topic service is one.
type TopicLeaders interface {
	Coordinate(ctx context.Context, g dc.GroupID) (epoch uint64, over <-chan struct{}, _ error)
}

// Coordinator returns the node that leads the first topic group, which coordinates all of Kafka's consumer groups.
func (t *Topics) Coordinator(ctx context.Context) (dc.NodeID, error) {
	g, err := t.c.Group(coordinatingGroup)
	if err == nil { // the call finds the leader
		_, err = t.StatIn(ctx, g, 0)
	}
	if err != nil {
		return 0, err
	}
	if nodes := t.c.Leader(g); len(nodes) > 0 {
		return nodes[0], nil
	}
	return 0, dc.Unavailable
}

// Coordinate makes this node the coordinator until over is closed, with an epoch that is higher than all before. It
// fails with dc.NotLeader on other nodes than [Topics.Coordinator].
func (t *Topics) Coordinate(ctx context.Context) (epoch uint64, over <-chan struct{}, _ error) {
	g, err := t.c.Group(coordinatingGroup)
	if err != nil {
		return 0, nil, err
	}
	return t.Leaders.Coordinate(ctx, g)
}

// KafkaGroups is [Topics.Groups] for the groups that Kafka's clients use.
func (t *Topics) KafkaGroups(ctx context.Context, d Descriptor) ([]string, error) {
	r, err := topicCall(ctx, t.c.Query, d.Group,
		func(ctx context.Context, c dcpb.TopicsClient, h *dcpb.Header) (*dcpb.TopicGroupsReply, error) {
			return c.Groups(ctx,
				&dcpb.TopicGroupsRequest{Header: h, Topic: d.ID, Limit: dc.MaxTopicGroups, OnlyKafka: true})
		})
	return r.GetNames(), wrap(err, "topic.groups", d.Name)
}

// Offsets returns a group's offsets in the partitions that have one. It fails with dc.NotFound if there is no such
// group, and with dc.Busy if it is read through its files.
func (t *Topics) Offsets(ctx context.Context, d Descriptor, group string) ([]*command.TopicOffset, error) {
	return t.offsets(ctx, d, group, false)
}

func (t *Topics) offsets(
	ctx context.Context, d Descriptor, group string, asMember bool,
) ([]*command.TopicOffset, error) {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	var found [][]*command.TopicOffset
	err := t.withLayout(ctx, d, func(l *layout) error {
		found = make([][]*command.TopicOffset, len(l.groups))
		return together(len(l.groups), func(i int) error {
			r, err := topicCall(ctx, t.c.Query, l.groups[i],
				func(ctx context.Context, c dcpb.TopicsClient, h *dcpb.Header) (*dcpb.TopicOffsetsReply, error) {
					return c.Offsets(ctx,
						&dcpb.TopicOffsetsRequest{Header: h, Topic: l.ref, Group: group, AsMember: asMember})
				})
			found[i] = r.GetOffsets()
			return t.notYet(ctx, d, group, l.groups[i], err)
		})
	})
	return slices.Concat(found...), wrap(err, "topic.offsets", groupPath(d, group))
}

// kafkaGroupMode lets others see a group's lag, but neither join it nor commit.
const kafkaGroupMode = 0o755

// OpenKafkaGroup checks that the caller may consume and commit in a group, and makes the group if there is none. It
// fails with dc.Busy if the group is read through its files.
func (t *Topics) OpenKafkaGroup(ctx context.Context, d Descriptor, group string) error {
	_, err := t.offsets(ctx, d, group, true)
	if errors.Is(err, dc.NotFound) {
		p, _ := dc.PrincipalOf(ctx)
		err = t.CreateOwnedGroup(ctx, d, group, p.UID, p.GID, kafkaGroupMode)
		if err == nil || errors.Is(err, dc.Exists) {
			_, err = t.offsets(ctx, d, group, true)
		}
	}
	return err
}

// Commit stores offsets of distinct partitions, and makes the group if there is none. It skips partitions that the
// topic lacks, and returns how many it has. After an error some offsets may be stored. dc.Stale means that
// [Topics.FenceOffsets] was called with a later stamp, or that a later coordinator has committed.
func (t *Topics) Commit(
	ctx context.Context, d Descriptor, group string, stamp *command.TopicStamp, offsets []*command.TopicOffset,
) (partitions uint32, _ error) {
	var last uint32
	for _, o := range offsets {
		last = max(last, o.Partition)
	}
	l, err := t.layoutWith(ctx, d, last)
	if l == nil {
		return 0, wrap(err, "topic.commit", groupPath(d, group))
	}
	offsets = slices.DeleteFunc(slices.Clone(offsets),
		func(o *command.TopicOffset) bool { return o.Partition >= l.partitions() })
	if len(offsets) == 0 {
		return l.partitions(), nil
	}
	return l.partitions(), t.commit(ctx, d, group, stamp, offsets)
}

// FenceOffsets makes all later commits with an earlier stamp fail.
func (t *Topics) FenceOffsets(ctx context.Context, d Descriptor, group string, stamp *command.TopicStamp) error {
	return t.commit(ctx, d, group, stamp, nil)
}

func (t *Topics) commit(
	ctx context.Context, d Descriptor, group string, stamp *command.TopicStamp, offsets []*command.TopicOffset,
) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	send := func(claim bool, offsets []*command.TopicOffset, stamp *command.TopicStamp) error {
		return t.withLayout(ctx, d, func(l *layout) error {
			return together(len(l.groups), func(i int) error {
				c := &command.TopicCommit{Name: group, SettingsVersion: l.set.Version, Stamp: stamp, Claim: claim}
				for _, o := range offsets {
					if o.Partition >= l.partitions() {
						return noPartition(l, o.Partition)
					}
					if l.groupOf(o.Partition) == l.groups[i] {
						c.Offsets = append(c.Offsets, o)
					}
				}
				if len(offsets) > 0 && len(c.Offsets) == 0 {
					return nil
				}
				_, err := t.change(ctx, l.groups[i],
					&command.TopicCommand{Topic: d.ID, Op: &command.TopicCommand_Commit{Commit: c}})
				return err
			})
		})
	}
	err := send(false, offsets, stamp)
	if errors.Is(err, dc.NotFound) {
		// All Raft groups are asked before any is claimed, and then all are claimed, so that they agree on who reads.
		if err = t.OpenKafkaGroup(ctx, d, group); err == nil {
			err = send(true, nil, &command.TopicStamp{Epoch: stamp.GetEpoch()})
		}
		if err == nil || errors.Is(err, dc.Stale) { // another caller has claimed it
			err = send(true, offsets, stamp)
		}
	}
	return wrap(err, "topic.commit", groupPath(d, group))
}
