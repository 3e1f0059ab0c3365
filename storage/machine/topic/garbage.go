package topic

import (
	"bytes"

	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/segment"
)

// discard leaves something to the sweeps, so that a command which ends much is itself small.
func (s *step) discard(g *command.TopicGarbage) {
	t := loadTotals(s)
	s.Set(key(rowGarbage, t.nextGarbage), codec.Encode(g))
	t.nextGarbage++
	t.store(s)
	s.Emit(Littered{})
}

// discardRows discards the rows under a prefix, if there are any.
func (s *step) discardRows(prefix []byte) {
	span := under(prefix)
	for k := range s.Scan(span) {
		s.discard(&command.TopicGarbage{Start: k, End: span.End})
		return
	}
}

// Garbage gives the oldest garbage and its number; nil if there is none.
func Garbage(rd storage.Reader) (number uint64, g *command.TopicGarbage) {
	number, g = loadTotals(rd).firstGarbage, &command.TopicGarbage{}
	if !load(rd, key(rowGarbage, number), g) {
		return 0, nil
	}
	return number, g
}

func (s *step) sweep(number uint64) {
	oldest, g := Garbage(s)
	if g == nil || oldest != number {
		return
	}
	if !s.sweepSome(g) {
		s.Set(key(rowGarbage, number), codec.Encode(g))
		return
	}
	s.Delete(key(rowGarbage, number))
	t := loadTotals(s)
	t.firstGarbage++
	t.store(s)
}

// sweepSome leaves in g what it has not got to.
func (s *step) sweepSome(g *command.TopicGarbage) (done bool) {
	left := stepRows
	for ; g.FirstSegment < g.EndSegment; g.FirstSegment++ {
		if left--; left == 0 {
			return false
		}
		s.DropSegment(segment.ID{Log: g.Log, Number: g.FirstSegment})
	}
	if bytes.Compare(g.Start, g.End) >= 0 {
		return true
	}
	for k := range s.Scan(storage.Span{Start: g.Start, End: g.End, KeysOnly: true}) {
		g.Start = bytes.Clone(k)
		if left--; left == 0 {
			return false
		}
		s.Delete(g.Start)
	}
	return true
}
