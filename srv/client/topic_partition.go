package client

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"maps"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dcpb"
	"missingos/storage/batch"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// The calls of this file are for callers that work with partitions and offsets, as Kafka's clients do. A partition that
// the topic does not have is dc.NotFound.

// A Run is messages for one partition.
type Run struct {
	Partition uint32
	// Messages may be iterated more than once. It may use one Message for all, which Append may change.
	Messages  iter.Seq2[*message.Message, error]
	Count     int // about, like SizeBytes
	SizeBytes int
	SentBytes int // counts towards [KafkaSettings.MaxBatchBytes]
	// Sequence, if set, makes a repetition harmless. An old epoch is dc.Stale, and a number out of order dc.Range.
	Sequence *command.TopicSequence
}

// Append publishes all messages of a run or none, at consecutive offsets, and returns the first of those.
func (t *Topics) Append(ctx context.Context, d Descriptor, run Run) (offset uint64, err error) {
	offset, _, err = t.AppendTimed(ctx, d, run)
	return offset, err
}

// AppendTimed is [Topics.Append], and also returns the timestamp that a topic with [TopicSettings.AppendTime] has given
// the messages. That is 0 for any other topic, and for a repetition of messages that have been removed.
func (t *Topics) AppendTimed(ctx context.Context, d Descriptor, run Run) (offset uint64, timeMs int64, err error) {
	if err := t.c.cfg.Formats.Check(dc.Format013); err != nil {
		return 0, 0, err
	}
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	l, err := t.layoutWith(ctx, d, run.Partition)
	if err == nil && run.checkSize(l) != nil { // the limit may have been raised
		_, _, err = t.askHome(ctx, d)
	}
	if err != nil {
		return 0, 0, missingPartition(err)
	}
	weight := pendingWeight(run.SizeBytes)
	if t.pending.Acquire(ctx, weight) != nil {
		return 0, 0, errTooMuchPending
	}
	defer t.pending.Release(weight)
	err = t.withLayout(ctx, d, func(l *layout) error {
		if run.Partition >= l.partitions() { // a slow answer has brought back an older layout
			return dc.Conflict
		}
		publish, err := run.pack(l, t.c.cfg.Formats.Check(dc.Format014) == nil)
		if err != nil {
			return err
		}
		g := l.groupOf(run.Partition)
		results, err := t.change(ctx, g, &command.TopicCommand{
			Topic: d.ID, Op: &command.TopicCommand_Publish{Publish: publish}, Sequence: run.Sequence,
		})
		if err == nil {
			offset, timeMs = uint64(results[g].Offsets[0]), int64(results[g].TimeMs)
		}
		return err
	})
	if errors.Is(err, dc.NotFound) {
		t.meta.Forget(dc.KindTopic, d.Name)
	}
	return offset, timeMs, err
}

// missingPartition translates an error of layoutWith.
func missingPartition(err error) error {
	if errors.Is(err, dc.Invalid) {
		return dc.Errorf(dc.NotFound, "", "", "%v", err)
	}
	return err
}

func (run Run) checkSize(l *layout) error {
	if limit := l.set.MaxBatchBytes; limit > 0 && uint64(run.SentBytes) > limit {
		return dc.Errorf(dc.TooLarge, "", "", "a batch of %d bytes exceeds the topic's max.message.bytes of %d",
			run.SentBytes, limit)
	}
	if run.SizeBytes > dc.MaxKafkaBatchBytes && !l.large() {
		return dc.Errorf(dc.TooLarge, "", "", "the records of a batch exceed the limit of %d bytes "+
			"(MaxKafkaBatchBytes) of a topic whose max.message.bytes is not raised", dc.MaxKafkaBatchBytes)
	}
	return nil
}

// pack gives messages the flag message.Unrestricted where they need it, if that is allowed.
func (run Run) pack(l *layout, unrestricted bool) (*command.TopicPublish, error) {
	if err := run.checkSize(l); err != nil {
		return nil, err
	}
	b := batch.Builder{Head: batch.Head{Framing: message.Framing(l.set.Framing)}}
	publish := &command.TopicPublish{SettingsVersion: l.set.Version, Large: l.large(), TellTime: l.set.AppendTime}
	finish := func() {
		publish.Parts = append(publish.Parts, &command.TopicPart{
			Topic: l.d.ID, Partition: run.Partition, Group: uint64(l.groupOf(run.Partition)), Batch: b.Finish(true),
		})
	}
	p, to, n := &packing{own: l}, &Handling{ToPartition: &run.Partition}, 0
	for m, err := range run.Messages {
		if err != nil {
			return nil, err
		}
		if unrestricted && m.CheckUpTo(b.Framing, l.messageLimit()) != nil {
			m.Flags |= message.Unrestricted
		}
		if err := p.address(l, m, to); err != nil {
			return nil, dc.Errorf(dc.KindOf(err), "", "", "message %d: %w%s", n+1, err, framingHint(l, m))
		}
		if b.Count == 0 {
			b.Expect(max(1, run.Count-n), m)
		}
		if b.Add(m); b.Full() {
			finish()
		}
		n++
	}
	if b.Count > 0 {
		finish()
	}
	if n == 0 {
		return nil, dc.Errorf(dc.Invalid, "", "", "there is no message to publish")
	}
	return publish, topic.CheckPublish(publish)
}

// framingHint is for publishers who may never have seen the mount.
func framingHint(l *layout, m *message.Message) string {
	if message.Framing(l.set.Framing) != message.Line || m.Flags&message.Unrestricted != 0 ||
		!bytes.ContainsRune(m.Value, '\n') {
		return ""
	}
	return "; write `framing length` to /dc/topics/" + l.d.Name + "/.dc/ctl while the topic is empty"
}

// Bounds are the offsets of a partition, as its leader has them.
type Bounds struct {
	First, Next uint64
	Compacted   bool // the topic is set to `compact key`
	Err         error

	group   dc.GroupID
	version uint64 // of the settings
}

// Bounds fills in those of the partitions that are the keys of a map. The caller must be allowed to read the topic.
func (t *Topics) Bounds(ctx context.Context, d Descriptor, partitions map[uint32]Bounds) {
	groups, err := t.cursorsByGroup(ctx, d, partitions)
	for p := range partitions {
		partitions[p] = Bounds{Err: err} // stays for those that no group has
	}
	replies, errs := make([]*dcpb.TopicStatReply, len(groups)), make([]error, len(groups))
	_ = together(len(groups), func(i int) error {
		replies[i], errs[i] = t.stat(ctx, d, groups[i].id, statOptions{await: groups[i].cursors})
		return nil
	})
	for i, g := range groups {
		for _, c := range g.cursors {
			b := boundsIn(replies[i], errs[i], c.Partition)
			b.group, b.version = g.id, replies[i].GetState().GetSettings().GetVersion()
			partitions[c.Partition] = b
		}
	}
}

func boundsIn(reply *dcpb.TopicStatReply, err error, partition uint32) Bounds {
	if err != nil {
		return Bounds{Err: err}
	}
	for _, p := range reply.Partitions {
		if p.Partition == partition {
			return Bounds{First: p.FirstOffset, Next: p.NextOffset, Compacted: reply.State.Settings.CompactMs > 0}
		}
	}
	return Bounds{Err: dc.Errorf(dc.Unavailable, "", "", "partition %d is still being made", partition)}
}

// AwaitGrowth blocks until one of some partitions has grown beyond the Next of its bounds, or ctx ends.
func (t *Topics) AwaitGrowth(ctx context.Context, d Descriptor, partitions map[uint32]Bounds) error {
	groups, err := t.cursorsByGroup(ctx, d, partitions)
	if err != nil {
		return err
	}
	return firstOf(ctx, len(groups), func(ctx context.Context, i int) error {
		o := statOptions{await: groups[i].cursors, waitMs: uint32(inMillis(t.c.cfg.AttemptTimeout * 2 / 3))}
		for {
			reply, err := t.stat(ctx, d, groups[i].id, o)
			for _, c := range o.await {
				if b := boundsIn(reply, err, c.Partition); b.Err != nil || b.Next > c.Next {
					return b.Err
				}
			}
		}
	})
}

// DeleteBefore removes the messages of a partition before an offset; dc.Range if that is beyond its end.
// It needs the format of 0.14.
func (t *Topics) DeleteBefore(ctx context.Context, d Descriptor, partition uint32, offset uint64) error {
	if err := t.c.cfg.Formats.Check(dc.Format014); err != nil {
		return err
	}
	l, err := t.layoutWith(ctx, d, partition)
	if err != nil || offset == 0 {
		return missingPartition(err)
	}
	trim := &command.TopicCommand_Trim{Trim: &command.TopicTrim{Partition: partition, First: offset}}
	_, err = t.change(ctx, l.groupOf(partition), &command.TopicCommand{Topic: d.ID, Op: trim})
	return err
}

type groupCursors struct {
	id      dc.GroupID
	cursors []*command.TopicCursor
}

// cursorsByGroup sorts partitions by their groups. If some do not exist, it returns an error and the others.
func (t *Topics) cursorsByGroup(
	ctx context.Context, d Descriptor, partitions map[uint32]Bounds,
) (groups []groupCursors, _ error) {
	if err := t.c.cfg.Formats.Check(dc.Format013); err != nil || len(partitions) == 0 {
		return nil, err
	}
	numbers := slices.Sorted(maps.Keys(partitions))
	l, err := t.layoutWith(ctx, d, numbers[len(numbers)-1])
	for _, p := range numbers {
		if l == nil || p >= l.partitions() {
			break
		}
		i := slices.IndexFunc(groups, func(g groupCursors) bool { return g.id == l.groupOf(p) })
		if i < 0 {
			i, groups = len(groups), append(groups, groupCursors{id: l.groupOf(p)})
		}
		groups[i].cursors = append(groups[i].cursors, &command.TopicCursor{Partition: p, Next: partitions[p].Next})
	}
	return groups, missingPartition(err)
}

// Scan is [Topics.Fetch] of about so many bytes, for a caller that copies each message at once and may stop at any. The
// cursor moves past those for which fn returns true.
func (t *Topics) Scan(
	ctx context.Context, d Descriptor, c *TopicCursor, aboutBytes int, fn func(*message.Message) bool,
) error {
	reply, err := t.fetch(ctx, d, true, c.request(uint32(min(aboutBytes, pageBytes))))
	if err != nil {
		return missingPartition(err)
	}
	return c.scan(reply, fn)
}

func (c *TopicCursor) scan(reply *dcpb.TopicFetchReply, fn func(*message.Message) bool) error {
	for _, r := range reply.Records {
		more := true
		err := batch.Each(r.Batch, r.Offset, func(m *message.Message) bool {
			if m.Partition, m.TimeMs = c.Partition, int64(r.TimeMs); m.Offset >= c.Offset {
				if more = fn(m); more {
					c.Offset = m.Offset + 1
				}
			}
			return more
		})
		if err != nil {
			return dc.Errorf(dc.Corrupt, "", "", "%v", err)
		}
		if !more {
			return nil
		}
	}
	c.Offset = reply.NextOffset
	return nil
}
