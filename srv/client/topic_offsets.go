package client

import (
	"context"
	"errors"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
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
	return t.offsets(ctx, d, group, false, 0)
}

// OffsetsOrStarts is [Topics.Offsets] for a group with members. For a partition without an offset it returns where the
// members have started, if the partition was empty then and their coordinator had an earlier epoch, or if
// [Topics.RecordStarts] has stored it.
func (t *Topics) OffsetsOrStarts(
	ctx context.Context, d Descriptor, group string, epoch uint64,
) ([]*command.TopicOffset, error) {
	return t.offsets(ctx, d, group, false, epoch)
}

func (t *Topics) offsets(
	ctx context.Context, d Descriptor, group string, asMember bool, epoch uint64,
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
			for _, start := range r.GetStarts() {
				same := func(o *command.TopicOffset) bool { return o.Partition == start.Partition }
				switch at := slices.IndexFunc(found[i], same); {
				case start.Stamp.GetEpoch() >= epoch:
				case at < 0:
					found[i] = append(found[i], start)
				case found[i][at].Offset < 0: // it was deleted
					found[i][at] = start
				}
			}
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
	_, err := t.offsets(ctx, d, group, true, 0)
	if errors.Is(err, dc.NotFound) {
		err = t.createKafkaGroup(ctx, d, group)
		if err == nil || errors.Is(err, dc.Exists) {
			_, err = t.offsets(ctx, d, group, true, 0)
		}
	}
	return err
}

func (t *Topics) createKafkaGroup(ctx context.Context, d Descriptor, group string) error {
	p, _ := dc.PrincipalOf(ctx)
	if t.c.cfg.Formats.Check(dc.Format014) != nil {
		return t.CreateOwnedGroup(ctx, d, group, p.UID, p.GID, kafkaGroupMode)
	}
	put := &command.TopicPutGroup{Name: group, Create: true, Settings: &command.TopicGroupSettings{
		Uid: &p.UID, Gid: &p.GID, Mode: new(uint32(kafkaGroupMode)), ExpiresMs: new(uint64(topic.NothingCommitted)),
	}}
	c := &command.TopicCommand{Op: &command.TopicCommand_PutGroup{PutGroup: put}}
	return t.changeGroup(ctx, d, group, "topic.mkgroup", c)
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
	return l.partitions(), t.commit(ctx, d, group, stamp, offsets, 0)
}

// FenceOffsets makes all later commits with an earlier stamp fail.
func (t *Topics) FenceOffsets(ctx context.Context, d Descriptor, group string, stamp *command.TopicStamp) error {
	return t.commit(ctx, d, group, stamp, nil, 0)
}

// BeginGeneration is [Topics.FenceOffsets], and records the starts for [Topics.OffsetsOrStarts]. Those of another
// membership are forgotten.
func (t *Topics) BeginGeneration(
	ctx context.Context, d Descriptor, group string, stamp *command.TopicStamp, membership uint64,
) error {
	if t.c.cfg.Formats.Check(dc.Format014) != nil {
		membership = 0
	}
	return t.commit(ctx, d, group, stamp, nil, membership)
}

func (t *Topics) commit(
	ctx context.Context, d Descriptor, group string, stamp *command.TopicStamp, offsets []*command.TopicOffset,
	membership uint64,
) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	send := func(claim bool, offsets []*command.TopicOffset, stamp *command.TopicStamp) error {
		return t.withLayout(ctx, d, func(l *layout) error {
			return together(len(l.groups), func(i int) error {
				c := &command.TopicCommit{
					Name: group, SettingsVersion: l.set.Version, Stamp: stamp, Claim: claim, Membership: membership,
				}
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
	if errors.Is(err, dc.Range) {
		if err = t.RenewGroup(ctx, d, group); err == nil {
			err = send(true, offsets, stamp)
		}
	}
	return wrap(err, "topic.commit", groupPath(d, group))
}
