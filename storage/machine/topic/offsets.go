package topic

import (
	"cmp"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// The offsets of Kafka's consumer groups. A row has what the client has committed. The group's cursor follows it as far
// as the log reaches, so the files of the group show it.

func offsetKey(topic uint64, g *command.TopicGroup, partition uint32) []byte {
	return key(rowOffset, topic, g.Id, uint64(partition))
}

func before(a, b *command.TopicStamp) bool {
	return cmp.Or(cmp.Compare(a.GetEpoch(), b.GetEpoch()), cmp.Compare(a.GetSerial(), b.GetSerial())) < 0
}

// Offsets returns the offsets of a consumer group in the partitions that have a commit, or a position that a seek has
// set. It fails with dc.Busy if the group has delivered messages through its files.
func Offsets(rd storage.Reader, topic uint64, name string) (offsets []*command.TopicOffset, _ error) {
	g, err := kafkaGroup(rd, topic, name)
	if err != nil {
		return nil, err
	}
	for _, c := range g.Progress.Cursors {
		o := &command.TopicOffset{}
		if load(rd, offsetKey(topic, g, c.Partition), o) {
			offsets = append(offsets, o)
		} else if c.Epoch > 0 {
			offsets = append(offsets, &command.TopicOffset{Partition: c.Partition, Offset: int64(c.Next)})
		}
	}
	return offsets, nil
}

// kafkaGroup reads a consumer group that Kafka's clients use or may use.
func kafkaGroup(rd storage.Reader, topic uint64, name string) (*command.TopicGroup, error) {
	g, err := Group(rd, topic, name)
	if err != nil || g.Fence != nil {
		return g, err
	}
	inFlight := func(c *command.TopicCursor) bool {
		for range Flights(rd, topic, g.Id, c) {
			return true
		}
		return false
	}
	if p := g.Progress; p.Acked+p.Dead > 0 || slices.ContainsFunc(p.Cursors, inFlight) {
		return nil, dc.Errorf(dc.Busy, "", "",
			"the consumer group is read through its files, so Kafka's clients cannot use it")
	}
	return g, nil
}

func (s *step) commit(c *command.TopicCommit) error {
	st, err := StateAt(s, s.topic, c.SettingsVersion)
	if err != nil {
		return err
	}
	g, err := kafkaGroup(s, s.topic, c.Name)
	switch {
	case err != nil:
		return err
	case g.Fence == nil && !c.Claim:
		return dc.Errorf(dc.NotFound, "", "", "Kafka's clients have not used the consumer group")
	case before(c.Stamp, g.Fence):
		return dc.Errorf(dc.Stale, "", "", "the consumer group has a later generation or coordinator")
	}
	local := Local(st.Settings, dc.GroupID(s.group))
	if err := cmp.Or(checkOffsets(c.Offsets, local), checkOffsets(c.Starts, local), s.checkExpiry(g, c)); err != nil {
		return err
	}
	if c.Membership != 0 {
		s.noteStarts(g, c, local)
	}
	if g.Fence == nil {
		s.Emit(Changed{s.topic}) // for readers that wait
	}
	fence := &command.TopicStamp{Epoch: c.Stamp.GetEpoch()}
	if len(c.Offsets) == 0 {
		fence.Serial = c.Stamp.GetSerial()
	}
	if !before(fence, g.Fence) {
		g.Fence = fence
	}
	for _, o := range c.Offsets {
		k, stored := offsetKey(s.topic, g, o.Partition), &command.TopicOffset{}
		if load(s, k, stored) && before(c.Stamp, stored.Stamp) { // a later commit has overtaken this one
			continue
		}
		stored = &command.TopicOffset{Partition: o.Partition, Offset: o.Offset, Metadata: o.Metadata, Stamp: c.Stamp}
		s.Set(k, codec.Encode(stored))
		p := ReadPartition(s, s.topic, o.Partition)
		Cursor(g.Progress, o.Partition).Next = max(p.First, min(uint64(max(0, o.Offset)), p.Next()))
	}
	g.Progress.Round++
	s.Set(groupKey(s.topic, c.Name), codec.Encode(g))
	return nil
}

func checkOffsets(offsets []*command.TopicOffset, local []uint32) error {
	if len(offsets) > len(local) {
		return dc.Errorf(dc.Invalid, "", "", "there are %d offsets for %d partitions", len(offsets), len(local))
	}
	for _, o := range offsets {
		switch {
		case !slices.Contains(local, o.Partition):
			return dc.Errorf(dc.Invalid, "", "", "partition %d is not in this group", o.Partition)
		case len(o.Metadata) > dc.MaxKafkaOffsetMetadata:
			return dc.Errorf(dc.TooLarge, "", "",
				"the metadata of an offset has up to %d bytes (MaxKafkaOffsetMetadata)", dc.MaxKafkaOffsetMetadata)
		}
	}
	return nil
}

// coordinate gives out an epoch. It is at least the time, so it also rises after a recovery that has lost the last one.
func (s *step) coordinate() {
	var epoch uint64
	fields{&epoch}.load(s, key(rowEpoch))
	epoch = max(epoch+1, s.now())
	fields{&epoch}.store(s, key(rowEpoch))
	s.result.CoordinatorEpoch = epoch
}
