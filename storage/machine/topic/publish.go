package topic

import (
	"maps"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/storage/batch"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// What a result has in the place of a part's offset.
const (
	Forwarded = -1 - iota // to another group, whose receipt has its parts in the same order
	Delayed               // it gets one when it is due
	Duplicate             // it was published before
	Discarded             // its topic was dropped while it was on its way
)

func (s *step) publish(c *command.TopicPublish, quotas []*command.TopicQuota) error {
	duplicate := make([]bool, len(c.Parts))
	if !s.parcel {
		st, err := StateAt(s, s.topic, c.SettingsVersion)
		if err != nil {
			return err
		}
		if err := s.checkParts(c); err != nil {
			return err
		}
		rows, err := s.dedupe(st.Settings, c.Parts, duplicate)
		if err != nil {
			return err
		}
		if err := s.checkQuotas(st, c.Parts, duplicate, quotas); err != nil {
			return err
		}
		s.remember(rows)
	}
	s.route(c.Parts, duplicate)
	if c.TellTime {
		s.result.TimeMs = s.now()
	}
	return nil
}

var errTooLate = dc.Errorf(dc.Invalid, "", "", "a message can be delayed by up to %d days (MaxTopicDelay)", dc.MaxTopicDelay/(24*time.Hour))

const (
	maxDelayMs = uint64(dc.MaxTopicDelay / time.Millisecond)
	partBytes  = 80 // what a part takes in a command beside its batch and names, at most
)

// CheckParts refuses a publish that is beyond a limit, whatever the state.
func CheckParts(parts []*command.TopicPart) error {
	return CheckPublish(&command.TopicPublish{Parts: parts})
}

// CheckPublish is [CheckParts] with the limits that a publish asks for.
func CheckPublish(c *command.TopicPublish) error {
	parts, limit, name := c.GetParts(), dc.MaxTopicPublishBytes, "MaxTopicPublishBytes"
	if c.GetLarge() {
		limit, name = dc.MaxTopicLargePublishBytes, "MaxTopicLargePublishBytes"
	}
	if len(parts) > dc.MaxTopicParts {
		return dc.Errorf(dc.TooLarge, "", "", "one publish has up to %d messages with an id, a producer or a delay of their own (MaxTopicParts)", dc.MaxTopicParts)
	}
	size := 0
	for _, part := range parts {
		if err := batch.CheckHead(part.Batch, c.Large); err != nil {
			return err
		}
		if max(len(part.Id), len(part.Producer)) > dc.MaxNameBytes {
			return dc.Errorf(dc.TooLarge, "", "", "an id, or the name of a producer, has up to %d bytes (MaxNameBytes)", dc.MaxNameBytes)
		}
		if part.DelayMs > maxDelayMs {
			return errTooLate
		}
		size += partBytes + len(part.Batch) + len(part.Id) + len(part.Producer)
	}
	if size > limit {
		return dc.Errorf(dc.TooLarge, "", "", "a publish of %d bytes exceeds the limit of %d (%s)", size, limit, name)
	}
	return nil
}

func (s *step) checkParts(c *command.TopicPublish) error {
	err := CheckPublish(c)
	for _, part := range c.Parts {
		switch {
		case err != nil:
			return err
		case part.DueMs > s.now()+maxDelayMs:
			err = errTooLate
		case part.Group != s.group:
			err = CheckOutboxes(s, part.Group)
		case part.Topic != s.topic:
			_, err = State(s, part.Topic)
		}
	}
	return err
}

// route appends the parts that are this group's and posts the others.
func (s *step) route(parts []*command.TopicPart, duplicate []bool) {
	parcels := map[uint64][]*command.TopicPart{}
	for i, part := range parts {
		offset := int64(Duplicate)
		switch {
		case !duplicate[i] && part.Group == s.group:
			offset = s.appendPart(part)
		case !duplicate[i]:
			offset, parcels[part.Group] = Forwarded, append(parcels[part.Group], part)
		case part.Group != s.group && parcels[part.Group] == nil:
			parcels[part.Group] = nil // the original may be in the outbox still: the caller gets a ticket behind it
		}
		s.result.Offsets = append(s.result.Offsets, offset)
	}
	for _, g := range slices.Sorted(maps.Keys(parcels)) {
		s.post(g, &command.TopicCommand{Op: &command.TopicCommand_Publish{Publish: &command.TopicPublish{Parts: parcels[g]}}})
	}
}

// appendPart also appends to a topic in the trash: the part was accepted before the drop, or is a dead letter.
func (s *step) appendPart(part *command.TopicPart) (offset int64) {
	st, err := Stored(s, part.Topic)
	if err != nil {
		return Discarded
	}
	p := ReadPartition(s, part.Topic, part.Partition)
	defer s.storePartition(part.Topic, part.Partition, p)
	head, _ := batch.ReadHead(part.Batch)
	if due := max(part.DueMs, s.now()+part.DelayMs); due > s.now() {
		k := key(rowDelayed, part.Topic, newID(s))
		delayed := &command.TopicPart{Topic: part.Topic, Partition: part.Partition, Batch: part.Batch}
		if st.Settings.Safeguards.GetQuotaBytes() > 0 {
			delayed.CountedBytes = partSize(part)
			s.countDelayed(part.Topic, int64(delayed.CountedBytes))
		}
		s.Set(k, codec.Encode(delayed))
		s.schedule(due, k)
		p.Delayed += head.Count
		return Delayed
	}
	first := p.Next()
	s.appendRecord(&p.Head, st.Settings, first, s.now(), part.Batch)
	if head.Urgent {
		p.urgentEnd = p.Next()
	}
	s.Emit(Appended{Topic: part.Topic, Partition: part.Partition, Tended: Tended(st.Settings)})
	return int64(first)
}

// release appends the delayed part of row k and tells how many bytes that was.
func (s *step) release(k []byte) int {
	part := &command.TopicPart{}
	if !load(s, k, part) || s.appendPart(part) == Discarded {
		return 0
	}
	s.Delete(k)
	s.countDelayed(part.Topic, -int64(part.CountedBytes))
	p := ReadPartition(s, part.Topic, part.Partition)
	head, _ := batch.ReadHead(part.Batch)
	p.Delayed -= head.Count
	s.storePartition(part.Topic, part.Partition, p)
	return len(part.Batch)
}
