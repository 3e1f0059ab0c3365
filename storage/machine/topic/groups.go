package topic

import (
	"iter"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

func groupKey(topic uint64, name string) []byte { return append(key(rowGroup, topic), name...) }

// Group reads a consumer group; dc.NotFound if there is none. Whether its topic lives is for [State] to say.
func Group(rd storage.Reader, topic uint64, name string) (*command.TopicGroup, error) {
	g := &command.TopicGroup{}
	if len(name) > dc.MaxNameBytes || !load(rd, groupKey(topic, name), g) {
		return nil, dc.Errorf(dc.NotFound, "", "", "there is no such consumer group")
	}
	return g, nil
}

// Groups yields a topic's consumer groups in order, strictly after a name.
func Groups(rd storage.Reader, topic uint64, after string) iter.Seq2[string, *command.TopicGroup] {
	return func(yield func(string, *command.TopicGroup) bool) {
		span := under(key(rowGroup, topic))
		span.Start = append(groupKey(topic, after), 0)
		scanGroups(rd, span, func(_ uint64, name string, g *command.TopicGroup) bool { return yield(name, g) })
	}
}

// TimedGroups yields the topic and name of each consumer group in which something happens with time, for a new leader.
func TimedGroups(rd storage.Reader) iter.Seq2[uint64, string] {
	return func(yield func(uint64, string) bool) {
		scanGroups(rd, under(key(rowGroup)), func(topic uint64, name string, g *command.TopicGroup) bool {
			return !g.Progress.Timed || yield(topic, name)
		})
	}
}

func scanGroups(rd storage.Reader, span storage.Span, fn func(topic uint64, name string, g *command.TopicGroup) bool) {
	for k, v := range rd.Scan(span) {
		g := &command.TopicGroup{}
		codec.Decode(v, g)
		if topic, name := splitKey(k); !fn(topic, string(name), g) {
			return
		}
	}
}

// Cursor finds the cursor of a partition in p, or adds it.
func Cursor(p *command.TopicProgress, partition uint32) *command.TopicCursor {
	i, ok := slices.BinarySearchFunc(p.Cursors, partition, func(c *command.TopicCursor, n uint32) int { return int(c.Partition) - int(n) })
	if !ok {
		p.Cursors = slices.Insert(p.Cursors, i, &command.TopicCursor{Partition: partition})
	}
	return p.Cursors[i]
}

// putGroup counts a new group in st, which the caller stores.
func (s *step) putGroup(st *command.TopicState, c *command.TopicPutGroup) error {
	g, err := Group(s, s.topic, c.Name)
	switch {
	case !c.Create && err != nil:
		return err
	case c.Create && err == nil:
		return dc.Errorf(dc.Exists, "", "", "the consumer group exists already")
	case c.Create && len(c.Name) > dc.MaxNameBytes:
		return dc.Errorf(dc.NameTooLong, "", "", "name of %d bytes exceeds the limit of %d (MaxNameBytes)", len(c.Name), dc.MaxNameBytes)
	case c.Create && st.ConsumerGroups >= dc.MaxTopicGroups:
		return dc.Errorf(dc.NoSpace, "", "", "the topic has %d consumer groups, the limit (MaxTopicGroups)", st.ConsumerGroups)
	case c.Create:
		g = &command.TopicGroup{
			Settings: &command.TopicGroupSettings{VisibilityMs: new(uint64(dc.TopicVisibility.Milliseconds())), Prefetch: new(uint32(1))},
			Progress: &command.TopicProgress{}, CreatedMs: s.now(),
		}
	}
	proto.Merge(g.Settings, c.Settings)
	if !c.Create {
		g.Settings.ExpiresMs = nil // somebody has given it an owner, a mode or a setting, which must not be lost
	}
	if err := checkGroupSettings(s.topic, g.Settings); err != nil {
		return err
	}
	if c.Create {
		g.Id = newID(s)
		st.ConsumerGroups++
		for _, p := range Local(st.Settings, dc.GroupID(s.group)) {
			Cursor(g.Progress, p).Next = ReadPartition(s, s.topic, p).First
		}
	}
	s.Set(groupKey(s.topic, c.Name), codec.Encode(g))
	return nil
}

func checkGroupSettings(topic uint64, set *command.TopicGroupSettings) error {
	switch {
	case set.GetVisibilityMs() == 0 || set.GetVisibilityMs() > uint64(dc.MaxTopicVisibility.Milliseconds()):
		return dc.Errorf(dc.Invalid, "", "", "a visibility timeout is over 0 and up to %s (MaxTopicVisibility)", dc.MaxTopicVisibility)
	case set.GetPrefetch() == 0 || set.GetPrefetch() > dc.MaxTopicTake:
		return dc.Errorf(dc.Invalid, "", "", "a reader takes 1 to %d messages at a time (MaxTopicTake)", dc.MaxTopicTake)
	case set.GetDeadLetterTopic() == topic:
		return dc.Errorf(dc.Invalid, "", "", "a topic cannot be its own dead-letter topic: its messages would go round for ever")
	}
	return nil
}

func (s *step) dropGroup(st *command.TopicState, name string) error {
	g, err := Group(s, s.topic, name)
	if err != nil {
		return err
	}
	st.ConsumerGroups--
	s.Delete(groupKey(s.topic, name))
	s.discardRows(key(rowFlights, s.topic, g.Id))
	s.discardRows(key(rowOffset, s.topic, g.Id))
	return nil
}

func (s *step) seek(st *command.TopicState, c *command.TopicSeek) error {
	g, err := Group(s, s.topic, c.Name)
	if err != nil {
		return err
	}
	local := Local(st.Settings, dc.GroupID(s.group))
	for _, to := range c.Cursors {
		if !slices.Contains(local, to.Partition) {
			continue
		}
		cursor, p := Cursor(g.Progress, to.Partition), ReadPartition(s, s.topic, to.Partition)
		s.discardRows(flightsKey(s.topic, g.Id, cursor))
		if g.Fence != nil {
			s.Delete(offsetKey(s.topic, g, to.Partition))
		}
		cursor.Epoch, cursor.Backlogs = cursor.Epoch+1, nil
		cursor.Next, cursor.Scout, cursor.Ahead = max(p.First, min(to.Next, p.Next())), 0, 0
	}
	s.renew(g)
	g.Progress.Round, g.Progress.LastLapsed = g.Progress.Round+1, g.Progress.LastLease
	s.Set(groupKey(s.topic, c.Name), codec.Encode(g))
	return nil
}

func (s *step) deal(c *command.TopicDeal) error {
	if _, err := State(s, s.topic); err != nil {
		return err
	}
	g, err := Group(s, s.topic, c.Name)
	if err != nil {
		return err
	}
	if g.Id != c.Id || g.Progress.Round+1 != c.Progress.Round {
		return errOvertaken
	}
	g.Progress = c.Progress
	s.Set(groupKey(s.topic, c.Name), codec.Encode(g))
	for i, changed := range c.Flights {
		s.storeFlights(flightsKey(s.topic, g.Id, g.Progress.Cursors[i]), changed)
	}
	s.route(c.DeadLetters, make([]bool, len(c.DeadLetters)))
	return nil
}
