package topic

import (
	"missingos/srv/dc/message"
	"missingos/storage"
	"missingos/storage/batch"
	"missingos/storage/machine/topic"
)

// A log loses only whole batches, but a client can have a partition begin within one. Readers are not shown the
// messages that are still stored before that offset.

// deleted returns how many such messages there are, and what they would take in the file `log`.
func deleted(rd storage.Reader, p *topic.Partition) (messages, logBytes uint64, _ error) {
	for _, l := range []*topic.Log{&p.Clean, &p.Head} {
		if l.First.Offset >= p.First {
			continue
		}
		first := l.Next
		for rec := range l.Records(rd, topic.AtOffset(p.First)) {
			rest, err := restOf(rec, p.First)
			if err != nil {
				return 0, 0, err
			}
			first = rest.At
			break
		}
		messages, logBytes = messages+first.Messages-l.First.Messages, logBytes+first.Byte-l.First.Byte
	}
	return messages, logBytes, nil
}

// restOf returns the part of a record from an offset on, which must be before its end.
func restOf(rec *topic.Record, first uint64) (*topic.Record, error) {
	if rec.Offset >= first {
		return rec, nil
	}
	b := batch.Builder{Head: batch.Head{Framing: rec.Framing}}
	err := batch.Each(rec.Batch, rec.Offset, func(m *message.Message) bool {
		if m.Offset >= first {
			b.Skip(m.Offset - first - b.Span)
			b.Add(m)
		}
		return true
	})
	rest := &topic.Record{Head: b.Head, Offset: first, TimeMs: rec.TimeMs, At: rec.At}
	rest.At.Messages += rec.Count - rest.Count
	rest.At.Byte += rec.LogBytes - rest.LogBytes
	rest.Batch = b.Finish(false)
	return rest, err
}
