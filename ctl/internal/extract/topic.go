package extract

import (
	"cmp"
	"context"
	"slices"

	"missingos/srv/backup"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dc/restorepb"
	"missingos/storage"
	"missingos/storage/batch"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

const (
	messagesPerCall     = 16384
	messageBytesPerCall = 512 * dc.KiB
)

// A topicCopy is a topic that is being restored.
type topicCopy struct {
	*Source
	daemon   restorepb.StagingClient
	id       uint64
	name     string
	settings *command.TopicSettings
	// states are all topic groups without their segments, and homes has that of each partition.
	states, homes []storage.GroupState
	consumers     []*restorepb.AddGroupRequest

	result     Result
	renumbered bool
	unsent     *restorepb.AddMessagesRequest
	unsentSize int
}

// Topic restores the topic name as the topic to.
func (s *Source) Topic(ctx context.Context, daemon restorepb.StagingClient, name, to string) (Result, error) {
	d, err := s.descriptor(ctx, dc.KindTopic, name)
	if err != nil {
		return Result{}, err
	}
	// Any group may have messages for the topic in an outbox.
	shards, err := s.load(ctx, "reading topics", s.groupsOfKind(dc.KindTopic), machineRows(topic.NeededFor(d.Id)))
	if err != nil {
		return Result{}, err
	}
	if err := s.salvageTopic(ctx, d, shards); err != nil {
		return Result{}, err
	}
	t := &topicCopy{Source: s, daemon: daemon, id: d.Id, name: name, result: Result{Kind: dc.KindTopic}}
	err = view(shards, func(states []storage.GroupState) error {
		if err := t.describe(d, states); err != nil {
			return err
		}
		begin := &restorepb.BeginRequest{Name: to, Settings: &restorepb.BeginRequest_Topic{Topic: t.settings}}
		return s.stage(ctx, daemon, begin, d, func(staged *restorepb.Staged) error {
			t.unsent = &restorepb.AddMessagesRequest{Staged: staged}
			if err := t.addLogs(ctx); err != nil {
				return err
			}
			if err := t.addWaiting(ctx); err != nil {
				return err
			}
			return t.configure(ctx, staged)
		})
	})
	t.result.Lost = s.lost
	return t.result, err
}

// describe reads the settings, and the consumer groups with their old offsets.
func (t *topicCopy) describe(d *command.MetaDescriptor, states []storage.GroupState) error {
	t.states = states
	for groups := []uint64{d.Group}; len(t.homes) < len(groups); {
		i := slices.IndexFunc(states, func(g storage.GroupState) bool { return uint64(g.Group) == groups[len(t.homes)] })
		if i < 0 {
			return t.inconsistent("it lacks a group of topic %s", d.Name)
		}
		if t.homes = append(t.homes, states[i]); t.settings != nil {
			continue
		}
		state, err := topic.State(states[i], t.id)
		if err != nil {
			return t.notFound("topic " + d.Name)
		}
		if t.settings = state.Settings; len(t.settings.Groups) > 0 {
			groups = t.settings.Groups
		}
	}
	for name, g := range topic.Groups(t.homes[0], t.id, "") {
		group := &restorepb.AddGroupRequest{Name: name, Settings: g.Settings, Kafka: g.Fence != nil}
		for partition, home := range t.homes {
			if offset := t.offsetOf(group, home, uint32(partition)); offset != nil {
				group.Offsets = append(group.Offsets, offset)
			}
		}
		t.consumers = append(t.consumers, group)
	}
	return nil
}

// offsetOf is nil for a consumer group that has not begun to read a partition.
func (t *topicCopy) offsetOf(g *restorepb.AddGroupRequest, home storage.Reader, partition uint32) *command.TopicOffset {
	if g.Kafka {
		commits, _ := topic.Offsets(home, t.id, g.Name) // none if the group has not arrived there
		i := slices.IndexFunc(commits, func(o *command.TopicOffset) bool { return o.Partition == partition })
		if i >= 0 {
			return commits[i]
		}
	} else if there, err := topic.Group(home, t.id, g.Name); err == nil {
		if offset := topic.Finished(home, t.id, there, partition); offset > 0 {
			return &command.TopicOffset{Partition: partition, Offset: int64(offset)}
		}
	}
	return nil
}

// addLogs copies the partitions, with the segments of one Raft group at a time.
func (t *topicCopy) addLogs(ctx context.Context) error {
	for _, g := range t.states {
		partitions, logs := map[uint32]*topic.Partition{}, map[uint64]bool{}
		var bytes uint64
		for n, home := range t.homes {
			if home.Group == g.Group {
				p := topic.ReadPartition(g, t.id, uint32(n))
				partitions[uint32(n)], logs[p.Clean.ID], logs[p.Head.ID], bytes = p, true, true, bytes+p.StoredBytes()
			}
		}
		if len(partitions) == 0 {
			continue
		}
		segments := selection{past: storage.PastSegments, keep: func(key []byte) bool {
			log, ok := storage.SegmentLog(key)
			return ok && logs[log]
		}}
		shards, err := t.load(ctx, "reading messages", t.groups(func(b backup.Group) bool { return b.ID == g.Group }),
			segments)
		if err != nil {
			return err
		}
		progress := t.phase("writing messages")
		progress.Total.Store(int64(bytes))
		err = shards[0].Shard.View(func(rd storage.Reader) error {
			for n, p := range partitions {
				if err := t.addPartition(ctx, rd, shards[0].gaps, n, p, progress); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// addPartition copies a partition. Its messages get offsets from 0 without gaps, and the consumer groups follow them.
func (t *topicCopy) addPartition(
	ctx context.Context, segments storage.Reader, gaps storage.Gaps, n uint32, p *topic.Partition,
	progress *backup.Progress,
) error {
	var ahead []*command.TopicOffset // that still have their old numbers
	for _, g := range t.consumers {
		ahead = append(ahead, g.Offsets...)
	}
	ahead = slices.DeleteFunc(ahead, func(o *command.TopicOffset) bool { return o.Partition != n || o.Offset < 0 })
	slices.SortFunc(ahead, func(a, b *command.TopicOffset) int { return cmp.Compare(a.Offset, b.Offset) })
	var count, deleted uint64
	lost, err := eachRecord(segments, gaps, n, p, func(r *topic.Record) error {
		defer progress.Done.Add(int64(len(r.Batch)))
		part := &command.TopicPart{Partition: n, Batch: r.Batch}
		return t.addBatch(ctx, part, r.Offset, func(m *message.Message) bool {
			if m.Offset < p.First {
				deleted++
				return false
			}
			for ; len(ahead) > 0 && uint64(ahead[0].Offset) <= m.Offset; ahead = ahead[1:] {
				ahead[0].Offset = int64(count)
			}
			count++
			// In a log of JSON the timestamp is part of the line.
			if m.UsesLogTime() && r.Framing != message.JSON {
				m.TimestampMs = int64(r.TimeMs)
			}
			return true
		})
	})
	if err != nil {
		return err
	}
	for _, o := range ahead {
		o.Offset = int64(count)
	}
	if t.renumbered = t.renumbered || count != p.Next(); lost != "" {
		t.reportLoss(pathOf(dc.KindTopic, t.name), lost)
		return t.acceptLosses(ctx)
	} else if count+deleted != p.Messages() && !p.Damaged(gaps) {
		return t.inconsistent("partition %d has %d of its %d messages", n, count, p.Messages())
	}
	return nil
}

// eachRecord calls each with the records of a partition, and returns what to tell the user of those that are lost.
func eachRecord(
	segments storage.Reader, gaps storage.Gaps, n uint32, p *topic.Partition, each func(*topic.Record) error,
) (lost string, _ error) {
	if p.Damaged(gaps) {
		return p.Surviving(segments, n, each)
	}
	for _, log := range []*topic.Log{&p.Clean, &p.Head} {
		for r := range log.Records(segments, func(topic.Mark) bool { return false }) {
			if err := each(r); err != nil {
				return "", err
			}
		}
	}
	return "", nil
}

// addWaiting copies the messages that were delayed, or on their way to a partition.
func (t *topicCopy) addWaiting(ctx context.Context) error {
	for _, g := range t.states {
		for part := range topic.Unlogged(g, t.id, t.states) {
			if part.DelayMs > 0 {
				part.DueMs = max(part.DueMs, uint64(t.backup.Time.UnixMilli())+part.DelayMs)
			}
			if err := t.addBatch(ctx, part, 0, func(*message.Message) bool { return true }); err != nil {
				return err
			}
		}
	}
	return t.send(ctx)
}

// addBatch passes each message of a part to change, and then on to the daemon if that returns true.
func (t *topicCopy) addBatch(
	ctx context.Context, part *command.TopicPart, offset uint64, change func(*message.Message) bool,
) (err error) {
	malformed := batch.Each(part.Batch, offset, func(m *message.Message) bool {
		u := t.unsent
		full := len(u.Messages) == messagesPerCall || t.unsentSize >= messageBytesPerCall
		if full || u.Partition != part.Partition || u.DueMs != int64(part.DueMs) {
			err = t.send(ctx)
			t.unsent.Partition, t.unsent.DueMs = part.Partition, int64(part.DueMs)
		}
		if !change(m) {
			return err == nil
		}
		encoded := batch.AppendMessage(nil, m)
		t.unsent.Messages, t.unsentSize = append(t.unsent.Messages, encoded), t.unsentSize+len(encoded)
		t.result.Count, t.result.Bytes = t.result.Count+1, t.result.Bytes+int64(len(m.Value))
		return err == nil
	})
	return cmp.Or(err, malformed)
}

func (t *topicCopy) send(ctx context.Context) (err error) {
	if len(t.unsent.Messages) > 0 {
		_, err = call(ctx, t.daemon.AddMessages, t.unsent)
	}
	t.unsent, t.unsentSize = &restorepb.AddMessagesRequest{Staged: t.unsent.Staged}, 0
	return err
}

// configure adds the consumer groups, and then the settings that may remove messages.
func (t *topicCopy) configure(ctx context.Context, staged *restorepb.Staged) error {
	if t.renumbered {
		t.result.note("offsets have changed: each partition begins at 0 and has no gaps, and the consumer groups follow")
	}
	for _, g := range t.consumers {
		g.Staged = staged
		notes, err := call(ctx, t.daemon.AddGroup, g)
		if err != nil {
			return err
		}
		t.result.Notes = append(t.result.Notes, notes.Notes...)
	}
	notes, err := call(ctx, t.daemon.Configure,
		&restorepb.ConfigureRequest{Staged: staged, Settings: &restorepb.ConfigureRequest_Topic{Topic: t.settings}})
	t.result.Notes = append(t.result.Notes, notes.GetNotes()...)
	if t.result.Count > 0 {
		t.result.note("the messages count as published now, also for the retention, and their ids are forgotten")
	}
	return err
}
