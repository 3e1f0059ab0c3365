package kv

import (
	"bytes"
	"iter"
	"sort"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/tuple"
)

// A Span is the routes from Start on and before End; empty is no bound.
type Span struct{ Start, End []byte }

// Has tells whether a route is in the span.
func (s Span) Has(route []byte) bool {
	return bytes.Compare(s.Start, route) <= 0 && (len(s.End) == 0 || bytes.Compare(route, s.End) < 0)
}

// A Part is the rows of a table whose routes are in some spans. A group may store others beside them: of ranges that are arriving, or have left.
type Part struct {
	table  uint64
	hashed bool
	spans  []Span // in order
}

// Part gives the rows of spans, which must be in order; of none, the whole table. dc.WrongEpoch unless this group answers for them all.
func (t *Table) Part(op string, spans []Span) (Part, error) {
	if len(spans) == 0 {
		spans = []Span{{}}
	}
	for _, s := range spans {
		for g := range t.Ranges(s) {
			if !g.Readable() {
				return Part{}, notServed(op, nil, g)
			}
		}
	}
	return Part{t.id, t.Record.Hashed, spans}, nil
}

func (p Part) whole() bool { return len(p.spans[0].Start) == 0 && len(p.spans[0].End) == 0 }

// Has tells whether a key is in the part.
func (p Part) Has(key []byte) bool {
	route := dc.Route(key, p.hashed)
	i := sort.Search(len(p.spans), func(i int) bool { return bytes.Compare(p.spans[i].Start, route) > 0 })
	return i > 0 && p.spans[i-1].Has(route)
}

// holds is Has for the stored key of a row, or of one of its earlier values.
func (p Part) holds(stored []byte) bool {
	row, _, _ := tuple.TakeString(stored[tableBytes:])
	return p.Has(row)
}

// stored gives spans of stored keys of one kind, in order, outside of which the part has none. Hashes say nothing of order: then that is the whole table.
func (p Part) stored(kind byte) []storage.Span {
	all := under(retag(kind, tablePrefix(p.table)))
	if p.hashed {
		return []storage.Span{all}
	}
	out := make([]storage.Span, len(p.spans))
	for i, s := range p.spans {
		if out[i] = (storage.Span{Start: retag(kind, dirKey(p.table, s.Start)), End: all.End}); len(s.End) > 0 {
			out[i].End = retag(kind, rowKey(p.table, s.End))
		}
	}
	return out
}

// Of hides from scans of rows, as [List] and [Scan] make them, those that are not in the part.
func (p Part) Of(r Rows) Rows {
	if p.whole() {
		return r
	}
	return partReader{r, p, p.stored(rowRow)}
}

type partReader struct {
	Rows
	part  Part
	spans []storage.Span
}

func (r partReader) Scan(want storage.Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		for i := range r.spans {
			if want.Reverse {
				i = len(r.spans) - 1 - i
			}
			span := want
			if !narrow(&span, r.spans[i]) {
				continue
			}
			for k, v := range r.Rows.Scan(span) {
				if (!r.part.hashed || r.part.holds(k)) && !yield(k, v) {
					return
				}
			}
		}
	}
}

// narrow cuts a span to what it shares with another, and tells whether anything is left. Both have an end.
func narrow(s *storage.Span, to storage.Span) bool {
	if bytes.Compare(to.Start, s.Start) > 0 {
		s.Start = to.Start
	}
	if bytes.Compare(to.End, s.End) < 0 {
		s.End = to.End
	}
	return bytes.Compare(s.Start, s.End) < 0
}

// walk yields the records of spans, each of another kind, in their order, that come after the key of one of them; after none, all.
func walk(r storage.Reader, spans []storage.Span, after []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		skip := len(after) > 0
		for _, span := range spans {
			if skip && span.Start[0] != after[0] {
				continue
			} else if skip {
				span.Start, skip = append(bytes.Clone(after), 0), false
			}
			for k, v := range r.Scan(span) {
				if !yield(k, v) {
					return
				}
			}
		}
	}
}
