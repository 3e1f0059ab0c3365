package topic

import (
	"iter"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// A Partition is what the last compaction has left, if there was one, and then the log that is appended to. In the file `log` Clean ends where Head
// begins; its own marks count bytes from 0.
type Partition struct {
	Clean, Head   Log
	First         uint64 // the retention has removed the offsets before it
	Delayed       uint64 // messages that are not due yet
	Compactions   uint64 // that have removed something
	CompactedByte uint64 // the bytes before it have changed by the last of them

	urgentEnd uint64 // no message from this offset on has a priority
	draft     Log    // of the compaction under way
}

func (p *Partition) fields() fields {
	f := append(make(fields, 0, 71), &p.First, &p.Delayed, &p.Compactions, &p.CompactedByte, &p.urgentEnd)
	return p.draft.appendFields(p.Clean.appendFields(p.Head.appendFields(f)))
}

// ReadPartition reads one; one that nobody has used is empty. Whether its topic lives is for [State] to say.
func ReadPartition(rd storage.Reader, topic uint64, partition uint32) *Partition {
	p := &Partition{}
	append(p.fields(), p.timestampFields()...).load(rd, key(rowPartition, topic, uint64(partition)))
	return p
}

func (s *step) storePartition(topic uint64, partition uint32, p *Partition) {
	p.fields().with(p.timestampFields()...).store(s, key(rowPartition, topic, uint64(partition)))
}

// Next is the offset that the next message will get.
func (p *Partition) Next() uint64 { return p.Head.Next.Offset }

// Messages is how many are kept.
func (p *Partition) Messages() uint64 { return p.Clean.Messages() + p.Head.Messages() }

// FirstByte is where the oldest of them begins in the file `log`.
func (p *Partition) FirstByte() uint64 { return p.Head.First.Byte - p.Clean.Bytes() }

// StoredBytes is what they take in segments.
func (p *Partition) StoredBytes() uint64 {
	return p.Clean.Next.StoredBytes - p.Clean.First.StoredBytes + p.Head.Next.StoredBytes - p.Head.First.StoredBytes
}

// Oldest is the log that the retention removes from.
func (p *Partition) Oldest() *Log {
	if p.Clean.Messages() > 0 {
		return &p.Clean
	}
	return &p.Head
}

// Records is [Log.Records] of both logs, with bytes as in the file `log`.
func (p *Partition) Records(rd storage.Reader, start Start) iter.Seq[*Record] {
	return func(yield func(*Record) bool) {
		shift := p.Head.First.Byte - p.Clean.Next.Byte
		for r := range p.Clean.Records(rd, func(m Mark) bool { m.Byte += shift; return start(m) }) {
			if r.At.Byte += shift; !yield(r) {
				return
			}
		}
		p.Head.Records(rd, start)(yield)
	}
}

// NextUrgent finds, by the index, the first record with a priority in it that ends after an offset; nil if there is none.
func (p *Partition) NextUrgent(rd storage.Reader, offset uint64) *Record {
	if offset >= p.urgentEnd {
		return nil
	}
	for _, l := range []*Log{&p.Clean, &p.Head} {
		before := l.Find(rd, AtOffset(offset)).urgent
		for r := range l.Records(rd, func(m Mark) bool { return m.urgent <= before }) {
			return r
		}
	}
	return nil
}

var errOvertaken = dc.Errorf(dc.Conflict, "", "", "the state has changed since the leader read it")

func (s *step) trim(c *command.TopicTrim) error {
	if _, err := StateAt(s, s.topic, c.SettingsVersion); err != nil {
		return err
	}
	p, to := ReadPartition(s, s.topic, c.Partition), decodeMark(c.Mark)
	l := p.Oldest()
	cuts := to.Messages > l.First.Messages
	if l.ID != c.Log || !cuts && c.First == 0 {
		return errOvertaken
	}
	if cuts {
		s.cut(l, to)
	}
	s.discardLog(&p.draft) // it would bring back what is removed now
	p.First = max(p.First, to.Offset, c.First)
	s.storePartition(s.topic, c.Partition, p)
	return nil
}

func (s *step) compact(c *command.TopicCompact) error {
	st, err := StateAt(s, s.topic, c.SettingsVersion)
	if err != nil {
		return err
	}
	p := ReadPartition(s, s.topic, c.Partition)
	if c.HeadOffset != p.Head.First.Offset || c.Draft != 0 && c.Draft != p.draft.ID {
		return errOvertaken
	}
	if c.Draft == 0 {
		s.discardLog(&p.draft)
		p.draft.ID = newID(s)
		s.result.Draft = p.draft.ID
	}
	for _, r := range c.Records {
		s.appendRecord(&p.draft, st.Settings, r.Offset, r.TimeMs, r.Batch)
	}
	if len(c.Mark) > 0 {
		before := p.Messages()
		s.cut(&p.Head, decodeMark(c.Mark))
		s.discardLog(&p.Clean)
		p.Clean, p.draft = p.draft, Log{}
		if p.Messages() != before {
			p.Compactions, p.CompactedByte = p.Compactions+1, p.Head.First.Byte
		}
	}
	s.storePartition(s.topic, c.Partition, p)
	return nil
}
