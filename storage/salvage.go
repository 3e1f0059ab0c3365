package storage

import (
	"bytes"
	"encoding/binary"
	"iter"
	"slices"
	"sort"

	"missingos/srv/dc"
	"missingos/storage/segment"
	"missingos/storage/tuple"
)

// maxGaps bounds [Gaps]. Above it neighbours are joined, so a gap may then span rows that were not lost.
const maxGaps = 1 << 16

// Gaps are the spans of keys in which a state has lost rows, in order and disjoint. A gap reaches from one surviving
// row to the next, so a key in it need not have had a row. A key outside all gaps has the row that it had, or had none.
type Gaps []Span

// Within returns the parts of the gaps that lie in a span.
func (g Gaps) Within(s Span) (parts Gaps) {
	for gap := range g.meeting(s) {
		if bytes.Compare(gap.Start, s.Start) < 0 {
			gap.Start = s.Start
		}
		if s.End != nil && below(s.End, gap.End) {
			gap.End = s.End
		}
		parts = append(parts, gap)
	}
	return parts
}

func (g Gaps) meeting(s Span) iter.Seq[Span] {
	return func(yield func(Span) bool) {
		i := sort.Search(len(g), func(i int) bool { return below(s.Start, g[i].End) })
		for i < len(g) && below(g[i].Start, s.End) && yield(g[i]) {
			i++
		}
	}
}

// below tells whether a key comes before the end of a span.
func below(key, end []byte) bool { return end == nil || bytes.Compare(key, end) < 0 }

// Has tells whether the row of a key may be lost.
func (g Gaps) Has(key []byte) bool {
	return g.meets(Span{Start: key, End: append(slices.Clip(key), 0)})
}

// Under tells whether a row may be lost whose key begins with prefix.
func (g Gaps) Under(prefix []byte) bool {
	return g.meets(Span{Start: prefix, End: tuple.PrefixEnd(prefix)})
}

// Kinds tells whether a row may be lost whose key begins with one of these bytes.
func (g Gaps) Kinds(first ...byte) bool {
	return slices.ContainsFunc(first, func(b byte) bool { return g.Under([]byte{b}) })
}

// InLog tells whether a part of the segments of a log may be lost.
func (g Gaps) InLog(log uint64) bool { return g.Under(tuple.AppendUint([]byte(segmentPrefix), log)) }

func (g Gaps) meets(s Span) bool {
	for range g.meeting(s) {
		return true
	}
	return false
}

// A GappedSource is a [RowSource] that calls gap wherever rows are lost. It gives the same every time.
type GappedSource func(put func(key []byte, meta byte, value []byte) error, gap func() error) error

// Salvage reads a source once. It returns the gaps, and a source of the rows that a shard can hold: a large value of
// which a part is lost is left out, and a segment has its surviving frames, moved together. Memory grows with the large
// values, as that of a shard does.
func Salvage(from GappedSource) (Gaps, RowSource, error) {
	s := &gapSurvey{from: from, chunks: map[string]int{}, heads: map[string]int{}, shortened: map[segment.ID]uint64{}}
	if err := from(s.note, func() error { s.inGap = true; return nil }); err != nil {
		return nil, nil, err
	}
	s.endSegment()
	s.endGap(nil)
	for key, chunks := range s.heads {
		if s.chunks[key] != chunks {
			s.gaps = append(s.gaps, Span{Start: []byte(key), End: append([]byte(key), 0)})
			delete(s.heads, key)
		}
	}
	slices.SortFunc(s.gaps, func(a, b Span) int { return bytes.Compare(a.Start, b.Start) })
	var gaps Gaps
	for _, gap := range s.gaps {
		if len(gaps) == 0 || !below(gap.Start, gaps[len(gaps)-1].End) { // otherwise it is in a joined one
			gaps = append(gaps, gap)
		}
	}
	s.gaps, s.chunks = gaps, nil
	return gaps, s.rows, nil
}

// A gapSurvey is what the first reading of a GappedSource has found.
type gapSurvey struct {
	from  GappedSource
	gaps  Gaps
	next  []byte // the least key after the last row
	inGap bool

	chunks, heads map[string]int        // by key, how many chunks a large value has and should have
	shortened     map[segment.ID]uint64 // the bytes that are left of the segments which have lost some, or their length
	segment       segment.ID            // the one being read
	length, left  uint64                // of that
}

func (s *gapSurvey) note(key []byte, meta byte, value []byte) error {
	s.endGap(key)
	s.next = append(append(s.next[:0], key...), 0)
	if id, _, ok := parseSegmentKey(key); ok {
		if id != s.segment {
			s.endSegment()
			s.segment = id
		}
		if meta == segmentPiece {
			s.left += uint64(len(value))
		} else {
			s.length = segmentLength(value, true)
		}
	} else if row, ok := chunkOf(key); ok {
		s.chunks[string(row)]++
	} else if meta == largeValue && len(value) == 4 {
		s.heads[string(key)] = int(binary.BigEndian.Uint32(value))
	}
	return nil
}

func chunkOf(key []byte) (row []byte, ok bool) {
	row, _ = MachineKey(key)
	return row, len(row) < len(key)
}

func (s *gapSurvey) endGap(end []byte) {
	if !s.inGap {
		return
	}
	if len(s.gaps) == maxGaps {
		for i := range maxGaps / 2 {
			s.gaps[i] = Span{Start: s.gaps[2*i].Start, End: s.gaps[2*i+1].End}
		}
		s.gaps = s.gaps[:maxGaps/2]
	}
	s.gaps, s.inGap = append(s.gaps, Span{Start: bytes.Clone(s.next), End: bytes.Clone(end)}), false
}

func (s *gapSurvey) endSegment() {
	if s.left != s.length {
		s.shortened[s.segment] = s.left
	}
	s.length, s.left = 0, 0
}

// rows reads the source again.
func (s *gapSurvey) rows(put func(key []byte, meta byte, value []byte) error) error {
	var next []byte
	ends := map[segment.ID]uint64{} // of the shortened segments, so far
	return s.from(func(key []byte, meta byte, value []byte) error {
		next = append(append(next[:0], key...), 0)
		if row, isChunk := chunkOf(key); (isChunk || meta == largeValue) && s.heads[string(row)] == 0 {
			return nil
		}
		id, _, inSegment := parseSegmentKey(key)
		left, shortened := s.shortened[id]
		if !inSegment || !shortened {
			return put(key, meta, value)
		} else if meta != segmentPiece {
			return nil
		}
		if ends[id] == 0 {
			if err := put(segmentKey(id), 0, binary.AppendUvarint(nil, left)); err != nil {
				return err
			}
		}
		var moved, payload []byte // a frame's checksum covers its place
		for frames := segment.Frames(value); len(frames) > 0; {
			payload, frames = frames.Next()
			moved = segment.AppendFrame(moved, id, ends[id]+uint64(len(moved)), payload)
		}
		ends[id] += uint64(len(moved))
		return put(tuple.AppendUint(segmentKey(id), ends[id]), segmentPiece, moved)
	}, func() error {
		if !s.gaps.Has(next) {
			return dc.Errorf(dc.Unavailable, "", "", "rows that could be read a moment ago are now damaged; try again")
		}
		return nil
	})
}

// Segments lists those of a state, in order. rd must be a view's.
func Segments(rd Reader) (all []segment.ID) {
	span := Span{Start: []byte(segmentPrefix), End: tuple.PrefixEnd([]byte(segmentPrefix)), KeysOnly: true}
	for key := range rd.(machineView).base.Scan(span) {
		if id, _, ok := parseSegmentKey(key); ok {
			all = append(all, id)
		}
	}
	return all
}
