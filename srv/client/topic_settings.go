package client

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// TopicSettings is what a topic is set to.
type TopicSettings struct {
	Partitions     int
	Framing        message.Framing
	Key            string        // path to the field of a JSON value that is the key of a message without one, as ".user.id"; empty: none
	Retention      time.Duration // 0: for ever
	RetentionBytes uint64        // of all partitions together; 0: any number
	Compact        time.Duration // the age from which only the last message of each key is kept; 0: all are
	Dedupe         time.Duration // how long the ids of messages are remembered
	SegmentBytes   uint64
	Temporary      time.Duration // the topic is dropped so long after the last Set; 0: never
	// HoldUnterminated makes a line without a newline wait for its end or the close, however long that takes.
	HoldUnterminated bool
	// Safeguards are changed by [Topics.SetSafeguards], not by [Topics.Set].
	Safeguards Safeguards
	Kafka      KafkaSettings
	// MaxMessageBytes raises the limit of a message's value; 0: dc.MaxValueBytes. It needs the format of 0.16.
	MaxMessageBytes uint64
	// AppendTime makes the time of its append the timestamp of each new message. It needs the format of 0.16.
	AppendTime bool
}

// MessageLimit is the size in bytes of the largest value that the topic takes.
func (s TopicSettings) MessageLimit() int {
	return int(min(max(s.MaxMessageBytes, dc.MaxValueBytes), dc.MaxTopicMessageBytes))
}

// SetMessageLimit sets the nearest limit that a topic can have. A new one replaces Kafka's max.message.bytes.
func (s *TopicSettings) SetMessageLimit(sizeBytes uint64) {
	if sizeBytes = min(sizeBytes, dc.MaxTopicMessageBytes); sizeBytes <= dc.MaxValueBytes {
		sizeBytes = 0
	}
	if sizeBytes == s.MaxMessageBytes {
		return
	}
	others := slices.DeleteFunc(slices.Collect(strings.Lines(s.Kafka.Configs)), func(line string) bool {
		return strings.HasPrefix(line, "max.message.bytes=")
	})
	s.MaxMessageBytes, s.Kafka.MaxBatchBytes, s.Kafka.Configs = sizeBytes, 0, strings.Join(others, "")
}

// KafkaSettings are the settings that only Kafka's clients change. All but the zero value need the format of 0.14.
type KafkaSettings struct {
	TombstoneAge  time.Duration // counts if it is more than dc.TopicTombstoneAge
	CompactWithin time.Duration // the longest that a large partition waits for compaction; 0: a day
	MaxBatchBytes uint64        // 0: only the general limits
	Configs       string        // as the client has stated them, in lines of NAME=VALUE
}

// KafkaSettingsOf reads them from stored settings.
func KafkaSettingsOf(s *command.TopicSettings) KafkaSettings {
	return KafkaSettings{
		TombstoneAge: millis(s.GetTombstoneMs()), CompactWithin: millis(s.GetCompactWithinMs()),
		MaxBatchBytes: s.GetMaxBatchBytes(), Configs: s.GetKafkaConfigs(),
	}
}

func millis(ms uint64) time.Duration { return time.Duration(ms) * time.Millisecond }

func inMillis(d time.Duration) uint64 { return uint64(d.Milliseconds()) }

func (l *layout) settings() TopicSettings {
	s := l.set
	return TopicSettings{
		Partitions: int(l.partitions()), Framing: message.Framing(s.Framing), Key: s.Key, Retention: millis(s.RetentionMs), RetentionBytes: s.RetentionBytes,
		Compact: millis(s.CompactMs), Dedupe: cmp.Or(millis(s.DedupeMs), dc.TopicDedupe), SegmentBytes: cmp.Or(s.SegmentBytes, dc.TopicSegmentBytes), Temporary: millis(s.TemporaryMs),
		HoldUnterminated: s.HoldUnterminated, Safeguards: safeguardsOf(s.Safeguards), Kafka: KafkaSettingsOf(s),
		MaxMessageBytes: s.MaxMessageBytes, AppendTime: s.AppendTime,
	}
}

// Settings asks a topic's home for them.
func (t *Topics) Settings(ctx context.Context, d Descriptor) (TopicSettings, error) {
	l, _, err := t.askHome(ctx, d)
	if err != nil {
		return TopicSettings{}, wrap(err, "topic.ctl", d.Name)
	}
	return l.settings(), nil
}

// Set changes settings; edit may be called several times. More partitions can take seconds, if groups are made for them. dc.NotEmpty for another
// framing of a topic with messages.
func (t *Topics) Set(ctx context.Context, d Descriptor, edit func(*TopicSettings) error) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	err := t.withLayout(ctx, d, func(l *layout) error {
		s := l.settings()
		if err := edit(&s); err != nil {
			return err
		}
		if s.HoldUnterminated && !l.set.HoldUnterminated {
			if err := t.c.cfg.Formats.Check(dc.Format012); err != nil {
				return err
			}
		}
		if s.Kafka != (KafkaSettings{}) {
			if err := t.c.cfg.Formats.Check(dc.Format014); err != nil {
				return err
			}
		}
		if s.MaxMessageBytes != 0 || s.AppendTime {
			if err := t.c.cfg.Formats.Check(dc.Format016); err != nil {
				return err
			}
		}
		if err := t.checkFraming(ctx, l, s.Framing); err != nil {
			return err
		}
		groups, err := t.spread(ctx, l, s.Partitions)
		if err != nil {
			return err
		}
		set := &command.TopicSettings{
			Version: l.set.Version + 1, Groups: groups, Framing: uint32(s.Framing), Key: s.Key, RetentionMs: inMillis(s.Retention), RetentionBytes: s.RetentionBytes,
			CompactMs: inMillis(s.Compact), DedupeMs: inMillis(s.Dedupe), SegmentBytes: s.SegmentBytes, TemporaryMs: inMillis(s.Temporary),
			HoldUnterminated: s.HoldUnterminated, KafkaConfigs: s.Kafka.Configs, MaxBatchBytes: s.Kafka.MaxBatchBytes,
			TombstoneMs: inMillis(s.Kafka.TombstoneAge), CompactWithinMs: inMillis(s.Kafka.CompactWithin),
			MaxMessageBytes: s.MaxMessageBytes, AppendTime: s.AppendTime,
		}
		_, err = t.change(ctx, d.Group, &command.TopicCommand{Topic: d.ID, Op: &command.TopicCommand_Set{Set: &command.TopicSet{Settings: set}}})
		return err
	})
	return wrap(err, "topic.ctl", d.Name)
}

// checkFraming keeps people from a log in two framings. A publish that slips in between is not harmed: each batch keeps its own.
func (t *Topics) checkFraming(ctx context.Context, l *layout, f message.Framing) error {
	if f == message.Framing(l.set.Framing) {
		return nil
	}
	st, err := t.Stat(ctx, l.d)
	if total := st.Total(); total.Messages+total.Delayed > 0 && f != st.Settings.Framing {
		return dc.Errorf(dc.NotEmpty, "", "", "the topic has messages framed by %s; set the framing before the first is published", st.Settings.Framing)
	}
	return err
}

// newGroupsWait is how long new partitions wait for groups that are being made, before they make do with those there are.
const newGroupsWait = 6 * time.Second

// AwaitGroups has the Raft groups for n partitions made, and returns those that can be used after a few seconds.
func (t *Topics) AwaitGroups(ctx context.Context, n int) ([]dc.GroupID, error) {
	began := time.Now()
	usable, coming, err := t.meta.TopicGroups(ctx, n)
	for err == nil && coming && time.Since(began) < newGroupsWait &&
		retry.Sleep(ctx, retry.Around(100*time.Millisecond)) {
		usable, coming, err = t.meta.TopicGroups(ctx, n)
	}
	return usable, err
}

// spread gives the groups of n partitions: those there are stay, each new one goes where the topic has fewest.
func (t *Topics) spread(ctx context.Context, l *layout, n int) ([]uint64, error) {
	switch have := int(l.partitions()); {
	case n == have:
		return l.set.Groups, nil
	case n < have || n > dc.MaxTopicPartitions:
		return nil, dc.Errorf(dc.Invalid, "", "",
			"the topic has %d partitions; the number can only grow, up to %d (MaxTopicPartitions)",
			have, dc.MaxTopicPartitions)
	}
	usable, err := t.AwaitGroups(ctx, n)
	if err != nil {
		return nil, err
	}
	home := max(0, slices.Index(usable, l.d.Group))
	usable = slices.Concat(usable[home:], usable[:home], l.groups) // so that not all topics begin with the same
	groups, count := make([]uint64, n), map[dc.GroupID]int{}
	for p := range uint32(n) {
		g := slices.MinFunc(usable, func(a, b dc.GroupID) int { return count[a] - count[b] })
		if p < l.partitions() {
			g = l.groupOf(p)
		}
		groups[p] = uint64(g)
		count[g]++
	}
	return groups, nil
}

// TopicStat is how a topic stands. Each partition's figures are linearizable; those in different groups are not of one moment.
type TopicStat struct {
	Settings       TopicSettings
	Partitions     []TopicPartition
	ConsumerGroups uint64
	UsedBytes      uint64 // what counts towards its quota, if it has one
	Configured     bool   // its settings have been written since it was made
}

// TopicPartition is how a partition stands.
type TopicPartition struct {
	Group               dc.GroupID
	First, Next         uint64 // offsets: from which messages are kept, and of the one that will come next
	FirstByte, NextByte int64  // the same in its `log`
	Compactions         uint64 // that have changed which bytes lie where
	Messages, Delayed   uint64
	StoredBytes         uint64    // on each replica's disk
	Last                time.Time // of the last append; zero: none yet
}

// Total sums the partitions up.
func (s TopicStat) Total() (sum TopicPartition) {
	for _, p := range s.Partitions {
		sum.First, sum.Next, sum.FirstByte, sum.NextByte = sum.First+p.First, sum.Next+p.Next, sum.FirstByte+p.FirstByte, sum.NextByte+p.NextByte
		sum.Messages, sum.Delayed, sum.StoredBytes = sum.Messages+p.Messages, sum.Delayed+p.Delayed, sum.StoredBytes+p.StoredBytes
		if p.Last.After(sum.Last) {
			sum.Last = p.Last
		}
	}
	return sum
}

// Stat asks all groups of a topic.
func (t *Topics) Stat(ctx context.Context, d Descriptor) (st TopicStat, err error) {
	st, _, err = t.statAll(ctx, d, statOptions{})
	return st, err
}

// statAll also tells whether all groups have granted a short lease.
func (t *Topics) statAll(ctx context.Context, d Descriptor, o statOptions) (st TopicStat, leased bool, err error) {
	var refused atomic.Bool
	var used atomic.Uint64
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	err = t.withLayout(ctx, d, func(l *layout) error {
		st = TopicStat{Settings: l.settings(), Partitions: make([]TopicPartition, l.partitions())}
		st.Configured = l.set.Version > 0
		used.Store(0)
		return together(len(l.groups), func(i int) error {
			reply, err := t.stat(ctx, d, l.groups[i], o)
			if err == nil {
				err = topic.CheckVersion(reply.State.Settings, l.set.Version)
			}
			if err != nil {
				return err
			}
			if !reply.ShortLease {
				refused.Store(true)
			}
			used.Add(reply.UsedBytes)
			if i == 0 {
				st.ConsumerGroups = reply.State.ConsumerGroups
			}
			for _, p := range reply.Partitions {
				st.Partitions[p.Partition] = partitionOf(l.groups[i], p)
			}
			return nil
		})
	})
	st.UsedBytes = used.Load()
	return st, !refused.Load(), wrap(err, "topic.stat", d.Name)
}

func partitionOf(g dc.GroupID, p *dcpb.TopicPartition) TopicPartition {
	out := TopicPartition{
		Group: g, First: p.FirstOffset, Next: p.NextOffset, FirstByte: int64(p.FirstByte), NextByte: int64(p.NextByte),
		Compactions: p.Compactions, Messages: p.Messages, Delayed: p.Delayed, StoredBytes: p.StoredBytes,
	}
	if p.LastMs > 0 {
		out.Last = time.UnixMilli(int64(p.LastMs))
	}
	return out
}
