package topic

import (
	"slices"

	"missingos/storage"
	"missingos/storage/batch"
)

// Publishers' timestamps come in any order, but the greatest one so far only grows along a log. The marks of the index
// have it, so a binary search finds the first message with a timestamp or a later one. The numbers for this follow all
// others in their rows, and are left out until a command asks for the index. Until then the rows are those of 0.12.

// with appends more fields, unless all of those are zero.
func (f fields) with(more ...*uint64) fields {
	if slices.ContainsFunc(more, func(n *uint64) bool { return *n != 0 }) {
		return append(f, more...)
	}
	return f
}

func (p *Partition) timestampFields() fields {
	return fields{
		&p.Head.timedFrom, &p.Head.Next.latestMs, &p.Clean.timedFrom, &p.Clean.Next.latestMs,
		&p.draft.timedFrom, &p.draft.Next.latestMs,
	}
}

// noteTimestamps is called before a batch is appended to l.
func (s *step) noteTimestamps(l *Log, timeMs uint64, b []byte) {
	if l.timedFrom == 0 && s.indexTimestamps {
		l.timedFrom = l.Next.Offset + 1
	}
	if l.timedFrom != 0 {
		l.Next.latestMs = max(l.Next.latestMs, batch.LatestMs(b, timeMs))
	}
}

// SkipEarlier moves an offset past messages that the index knows to have timestamps before ms.
func (p *Partition) SkipEarlier(rd storage.Reader, offset, ms uint64) uint64 {
	ms = min(ms, batch.MaxTimestampMs)
	for _, l := range []*Log{&p.Clean, &p.Head} {
		switch {
		case l.Messages() == 0 || l.Next.Offset <= offset:
		case l.timedFrom == 0 || max(offset, l.First.Offset) < l.timedFrom-1:
			return offset
		case l.Next.latestMs < ms:
			offset = l.Next.Offset
		default:
			return max(offset, l.search(rd, func(m Mark) bool { return m.latestMs < ms }).Offset)
		}
	}
	return offset
}
