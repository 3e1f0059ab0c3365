package topic

import (
	"iter"
	"maps"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// State reads a topic; one that nobody has used has the default settings. dc.NotFound if it was dropped.
func State(rd storage.Reader, topic uint64) (*command.TopicState, error) {
	st, err := Stored(rd, topic)
	if err == nil && st.Settings.Safeguards.InTrash() {
		return nil, dc.Errorf(dc.NotFound, "", "", "the topic was dropped")
	}
	return st, err
}

// Stored is [State], but also reads a topic that is in the trash.
func Stored(rd storage.Reader, topic uint64) (*command.TopicState, error) {
	if hasTombstone(rd, topic) {
		return nil, dc.Errorf(dc.NotFound, "", "", "the topic was dropped")
	}
	st := &command.TopicState{}
	if load(rd, key(rowTopic, topic), st); st.Settings == nil {
		st.Settings = &command.TopicSettings{}
	}
	return st, nil
}

// CheckVersion says dc.Conflict to a caller that knows other settings of a topic than this group.
func CheckVersion(set *command.TopicSettings, version uint64) error {
	if set.Version != version {
		return dc.Errorf(dc.Conflict, "", "", "the topic's settings are changing: version %d is here, %d was expected", set.Version, version)
	}
	return nil
}

// StateAt is [State] and [CheckVersion].
func StateAt(rd storage.Reader, topic, version uint64) (*command.TopicState, error) {
	st, err := State(rd, topic)
	if err != nil {
		return nil, err
	}
	return st, CheckVersion(st.Settings, version)
}

// Local gives the partitions of a topic that group g has.
func Local(set *command.TopicSettings, g dc.GroupID) (partitions []uint32) {
	if len(set.Groups) == 0 {
		return []uint32{0}
	}
	for p, holder := range set.Groups {
		if dc.GroupID(holder) == g {
			partitions = append(partitions, uint32(p))
		}
	}
	return partitions
}

// Tended tells whether a leader has messages to remove from a topic, now and then.
func Tended(set *command.TopicSettings) bool {
	return set.GetRetentionMs() > 0 || set.GetRetentionBytes() > 0 || set.GetCompactMs() > 0
}

// TendedTopics yields the topics for which [Tended] holds, and those in the trash.
func TendedTopics(rd storage.Reader) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for k, v := range rd.Scan(under(key(rowTopic))) {
			st := &command.TopicState{}
			codec.Decode(v, st)
			if id, _ := splitKey(k); (Tended(st.Settings) || st.Settings.GetSafeguards().InTrash()) && !yield(id) {
				return
			}
		}
	}
}

// others are the groups that must hear what this step does to a topic.
func (s *step) others(set *command.TopicSettings) []uint64 {
	if s.parcel {
		return nil
	}
	return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(set.Groups))), func(g uint64) bool { return g == s.group })
}

// everywhere does a change of the topic here, and has its other groups do the same command.
func (s *step) everywhere(c *command.TopicCommand, change func(*command.TopicState) error) error {
	st, err := State(s, s.topic)
	if err != nil {
		return err
	}
	others := s.others(st.Settings)
	if err := CheckOutboxes(s, others...); err != nil {
		return err
	}
	if err := change(st); err != nil {
		return err
	}
	s.storeTopic(s.topic, st)
	for _, g := range others {
		s.post(g, c)
	}
	return nil
}

func (s *step) storeTopic(topic uint64, st *command.TopicState) {
	s.Set(key(rowTopic, topic), codec.Encode(st))
	s.Emit(Changed{topic})
}

func (s *step) set(c *command.TopicSet) error {
	st, err := s.state(s.topic)
	if err != nil {
		return err
	}
	if !s.parcel {
		if err := s.checkSettings(st.Settings, c.Settings); err != nil {
			return err
		}
		c.Settings.Safeguards = st.Settings.Safeguards
	}
	s.storeSettings(st, c)
	return nil
}

// storeSettings replaces the settings here, and has the topic's other groups do so.
func (s *step) storeSettings(st *command.TopicState, c *command.TopicSet) {
	for _, g := range s.others(c.Settings) {
		news := &command.TopicSet{Settings: c.Settings}
		if !slices.Contains(st.Settings.Groups, g) {
			for name, group := range Groups(s, s.topic, "") {
				news.ConsumerGroups = append(news.ConsumerGroups, &command.TopicPutGroup{Name: name, Create: true, Settings: group.Settings})
			}
		}
		s.post(g, &command.TopicCommand{Topic: s.topic, Op: &command.TopicCommand_Set{Set: news}})
	}
	for _, n := range Local(st.Settings, dc.GroupID(s.group)) {
		if p := ReadPartition(s, s.topic, n); p.draft.ID != 0 { // its compaction cannot go on under another version
			s.discardLog(&p.draft)
			s.storePartition(s.topic, n, p)
		}
	}
	st.Settings, st.ChangedMs = c.Settings, s.now()
	for _, g := range c.ConsumerGroups {
		_ = s.putGroup(st, g) // the home has accepted it
	}
	if life := st.Settings.GetTemporaryMs(); life > 0 && !s.parcel {
		s.schedule(st.ChangedMs+life, key(rowTopic, s.topic))
	}
	s.storeTopic(s.topic, st)
}

func (s *step) checkSettings(old, set *command.TopicSettings) error {
	if err := CheckVersion(old, set.GetVersion()-1); err != nil {
		return err
	}
	invalid := func(format string, args ...any) error { return dc.Errorf(dc.Invalid, "", "", format, args...) }
	switch n := len(set.Groups); {
	case n > dc.MaxTopicPartitions:
		return invalid("a topic has up to %d partitions (MaxTopicPartitions)", dc.MaxTopicPartitions)
	case n < len(old.Groups) || !slices.Equal(set.Groups[:len(old.Groups)], old.Groups) || n > 0 && set.Groups[0] != s.group:
		return invalid("the topic has %d partitions; they can only become more", max(1, len(old.Groups)))
	case set.Framing > uint32(message.JSON):
		return invalid("there is no framing %d", set.Framing)
	case len(set.Key) > dc.MaxNameBytes:
		return invalid("the path of the key has up to %d bytes (MaxNameBytes)", dc.MaxNameBytes)
	case max(set.RetentionMs, set.CompactMs, set.DedupeMs, set.TemporaryMs) > uint64(dc.MaxTopicRetention.Milliseconds()):
		return invalid("a duration is up to %s (MaxTopicRetention)", dc.MaxTopicRetention)
	case set.SegmentBytes != 0 && (set.SegmentBytes < dc.MinTopicSegmentBytes || set.SegmentBytes > dc.MaxTopicSegmentBytes):
		return invalid("a segment has %d to %d bytes (MinTopicSegmentBytes, MaxTopicSegmentBytes)", dc.MinTopicSegmentBytes, dc.MaxTopicSegmentBytes)
	}
	return CheckOutboxes(s, s.others(set)...)
}

// drop does not ask whether outboxes have room: it comes once, and makes room.
func (s *step) drop(topic uint64, onlyIfEmpty bool) error {
	st, err := s.state(topic)
	if err != nil {
		return err
	}
	messages := uint64(0)
	for _, p := range Partitions(s, topic) {
		messages += p.Messages() + p.Delayed
	}
	switch {
	case onlyIfEmpty && len(s.others(st.Settings)) > 0:
		return dc.Errorf(dc.NotEmpty, "", "", "the topic has partitions in several groups, which cannot be found empty at one moment; echo drop > .dc/ctl removes it")
	case onlyIfEmpty && (messages > 0 || st.ConsumerGroups > 0):
		return dc.Errorf(dc.NotEmpty, "", "", "the topic has %d messages and %d consumer groups; echo drop > .dc/ctl removes it with them", messages, st.ConsumerGroups)
	case st.Settings.Safeguards.UsesTrash() && !s.parcel:
		s.topic = topic // a tick names none
		s.storeSafeguards(st, st.Settings.Safeguards.Trashed(s.Clock()))
	default:
		s.destroy(topic, st)
	}
	return nil
}

// destroy deletes a topic for good.
func (s *step) destroy(topic uint64, st *command.TopicState) {
	for _, g := range s.others(st.Settings) {
		s.post(g, &command.TopicCommand{Topic: topic, Op: &command.TopicCommand_Drop{Drop: &command.TopicDrop{}}})
	}
	partitions := Partitions(s, topic)
	for _, n := range slices.Sorted(maps.Keys(partitions)) {
		p := partitions[n]
		s.discardLog(&p.Head)
		s.discardLog(&p.Clean)
		s.discardLog(&p.draft)
	}
	for _, row := range []byte{rowPartition, rowDelayed, rowSeen, rowGroup, rowOffset, rowFlights} {
		s.discardRows(key(row, topic))
	}
	if !s.parcel {
		s.discard(&command.TopicGarbage{DescriptorId: topic})
	}
	s.Delete(key(rowTopic, topic))
	s.setTombstone(topic)
	s.Emit(Changed{topic})
}
