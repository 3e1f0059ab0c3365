package topic

import (
	"slices"

	"missingos/srv/dc"
	"missingos/storage/batch"
	"missingos/storage/command"
)

// A partition remembers the last publishes of each Kafka producer (KIP-98), apart for each user. A producer's id
// selects one of a fixed number of rows, and a full row forgets the producer that has been silent longest. That bounds
// both the state and the work of a command. The rows begin like a [seen], so they expire and are dropped like one.
const (
	producersPerRow = 8
	producerRows    = dc.MaxKafkaProducers / producersPerRow
	keptPublishes   = 5       // as many as a client may have unanswered
	sequenceNumbers = 1 << 31 // after the last one comes 0
)

// A producerSet is one row. The producer that has published last comes last.
type producerSet []producer

type producer struct {
	untilMs, id, epoch uint64
	last               [keptPublishes]published // the newest first
}

// published describes a publish; there was none if count is 0.
type published struct{ sequence, count, offset uint64 }

func (p *producer) fields() fields {
	f := append(make(fields, 0, 3+3*keptPublishes), &p.untilMs, &p.id, &p.epoch)
	for i := range p.last {
		f = append(f, &p.last[i].sequence, &p.last[i].count, &p.last[i].offset)
	}
	return f
}

// decodeProducers leaves out those that have expired.
func decodeProducers(row []byte, nowMs uint64) (set producerSet) {
	var untilMs uint64
	for row = (fields{&untilMs}).take(row); len(row) > 0; {
		var p producer
		if row = p.fields().take(row); p.untilMs > nowMs {
			set = append(set, p)
		}
	}
	return set
}

func (set producerSet) encode() []byte {
	row := fields{&set[len(set)-1].untilMs}.append(nil)
	for i := range set {
		row = set[i].fields().append(row)
	}
	return row
}

// publishInSequence is publish, unless the producer has published the same before. Then the result has only the first
// offset of that time. It fails with dc.Stale for an old epoch, and with dc.Range for a number that is out of order.
func (s *step) publishInSequence(c *command.TopicPublish, seq *command.TopicSequence, q []*command.TopicQuota) error {
	if _, err := StateAt(s, s.topic, c.SettingsVersion); err != nil {
		return err
	}
	count, err := s.countSequenced(c.Parts)
	if err != nil {
		return err
	}
	k := key(rowSeen, s.topic, seenSequences, uint64(c.Parts[0].Partition), uint64(seq.Uid), seq.Producer%producerRows)
	row, stored := s.Get(k)
	set, p := decodeProducers(row, s.now()), producer{id: seq.Producer, epoch: uint64(seq.Epoch)}
	next := published{sequence: uint64(seq.First), count: count}
	// As in Kafka, an unknown producer may begin with any number: it may have been forgotten, or its topic made again.
	if i := slices.IndexFunc(set, func(known producer) bool { return known.id == p.id }); i >= 0 {
		switch earlier, err := set[i].check(p.epoch, next); {
		case err != nil:
			return err
		case earlier != nil:
			s.result.Offsets = []int64{int64(earlier.offset)}
			return nil
		case set[i].epoch == p.epoch:
			copy(p.last[1:], set[i].last[:])
		}
		set = slices.Delete(set, i, i+1)
	}
	if err := s.publish(c, q); err != nil {
		return err
	}
	next.offset = uint64(s.result.Offsets[0])
	p.last[0], p.untilMs = next, s.now()+uint64(dc.TopicProducerAge.Milliseconds())
	set = append(set, p)
	if s.Set(k, set[max(0, len(set)-producersPerRow):].encode()); !stored {
		s.schedule(p.untilMs, k)
	}
	return nil
}

// countSequenced counts the messages of parts, which must be certain to get consecutive offsets in this group.
func (s *step) countSequenced(parts []*command.TopicPart) (count uint64, _ error) {
	for _, part := range parts {
		head, err := batch.ReadHead(part.Batch)
		if err != nil || part.Topic != s.topic || part.Group != s.group || part.Partition != parts[0].Partition ||
			part.DelayMs != 0 || part.DueMs != 0 || len(part.Id) > 0 || len(part.Producer) > 0 {
			count = 0
			break
		}
		count += head.Count
	}
	if count == 0 {
		return 0, dc.Errorf(dc.Invalid, "", "", "a publish with a sequence must be plain messages for one partition")
	}
	return count, nil
}

// check returns the publish that next repeats, or nil if it is the one to follow.
func (p *producer) check(epoch uint64, next published) (*published, error) {
	var want uint64
	switch {
	case epoch < p.epoch:
		return nil, dc.Errorf(dc.Stale, "", "", "producer %d has epoch %d, not %d", p.id, p.epoch, epoch)
	case epoch == p.epoch:
		for i, earlier := range p.last {
			if earlier.sequence == next.sequence && earlier.count == next.count {
				return &p.last[i], nil
			}
		}
		want = (p.last[0].sequence + p.last[0].count) % sequenceNumbers
	}
	if next.sequence != want {
		return nil, dc.Errorf(dc.Range, "", "", "producer %d must go on with sequence number %d, not %d",
			p.id, want, next.sequence)
	}
	return nil, nil
}
