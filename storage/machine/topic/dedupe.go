package topic

import (
	"cmp"
	"maps"
	"slices"

	"missingos/srv/dc"
	"missingos/storage/command"
)

// Request ids cover the retries of one call. What a program sends again by itself, after EIO or its own restart, is known by the id of the message
// (as in JetStream and SQS) or by producer, epoch and sequence (as in Kafka, KIP-98, but counted for the topic and not for each partition).
const (
	seenID = iota
	seenProducer
	seenSequences // see sequences.go
)

// A seen is what is remembered of an id or a producer.
type seen struct {
	untilMs, epoch, sequence uint64
	stored                   bool // it has a row, and so a timer
}

func (m *seen) fields() fields { return fields{&m.untilMs, &m.epoch, &m.sequence} }

// dedupe marks the parts that were published before, and returns what to remember of the others. It writes nothing.
func (s *step) dedupe(
	set *command.TopicSettings, parts []*command.TopicPart, duplicate []bool,
) (rows map[string]*seen, err error) {
	rows = map[string]*seen{}
	recall := func(kind uint64, name []byte) *seen {
		k := append(key(rowSeen, s.topic, kind), name...)
		m := rows[string(k)]
		if m == nil {
			m = &seen{}
			m.stored = m.fields().load(s, k)
			rows[string(k)] = m
		}
		return m
	}
	for i, part := range parts {
		if len(part.Producer) > 0 {
			if duplicate[i], err = recall(seenProducer, part.Producer).advance(part, s.now()); err != nil {
				return nil, err
			}
		}
		if len(part.Id) > 0 && !duplicate[i] {
			m := recall(seenID, part.Id)
			if duplicate[i] = m.untilMs > s.now(); !duplicate[i] {
				m.untilMs = s.now() + cmp.Or(set.DedupeMs, uint64(dc.TopicDedupe.Milliseconds()))
			}
		}
	}
	return rows, nil
}

func (s *step) remember(rows map[string]*seen) {
	for _, k := range slices.Sorted(maps.Keys(rows)) {
		m := rows[k]
		if m.fields().store(s, []byte(k)); !m.stored {
			s.schedule(m.untilMs, []byte(k))
		}
	}
}

// advance counts a message of a producer. One that is new, or has a new epoch, may begin with any sequence number.
func (m *seen) advance(part *command.TopicPart, nowMs uint64) (duplicate bool, err error) {
	switch {
	case m.untilMs <= nowMs || part.Epoch > m.epoch:
	case part.Epoch < m.epoch:
		return false, dc.Errorf(dc.Stale, "", "", "producer %q has published under epoch %d since; %d is over", part.Producer, m.epoch, part.Epoch)
	case part.Sequence <= m.sequence:
		return true, nil
	case part.Sequence != m.sequence+1:
		return false, dc.Errorf(dc.Invalid, "", "", "producer %q is to go on with sequence %d, not %d: send those between first", part.Producer, m.sequence+1, part.Sequence)
	}
	m.untilMs, m.epoch, m.sequence = nowMs+uint64(dc.TopicProducerAge.Milliseconds()), part.Epoch, part.Sequence
	return false, nil
}

// forget removes row k, unless it was used again meanwhile.
func (s *step) forget(k []byte) {
	var m seen
	if m.fields().load(s, k); m.untilMs > s.now() {
		s.schedule(m.untilMs, k)
		return
	}
	s.Delete(k)
}
