package kv

import (
	"bytes"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// The target's half of a move; leave.go has the whole.

// Abandoned is emitted when records of a range are to be purged.
type Abandoned struct{ Table uint64 }

// purgeRecords bounds those that one command looks at.
const purgeRecords = 2048

// concluded is the last move from a group that was adopted or discarded here. A deposed leader may still send steps of it.
func concluded(r storage.Reader, source uint64) uint64 {
	v, _ := r.Get(concludedKey(source))
	id, _, _ := tuple.TakeUint(v)
	return id
}

func (s *stage) arrive(m *command.KVMove) error {
	gap := s.RangeAt(m.Start)
	switch {
	case m.Id <= concluded(s.tx, m.Source):
		return moveOver()
	case gap.State != command.KVRange_AWAY || len(gap.End) > 0 && (len(m.End) == 0 || bytes.Compare(m.End, gap.End) > 0):
		return dc.Errorf(dc.Again, opMove, "", "the target still removes what it once had of the range")
	}
	if err := s.roomForRanges(opMove, nil, 2); err != nil {
		return err
	}
	if s.Record.Ranges == 1 { // the group has nothing of the table, so no part of its history is missing
		s.Record.Oldest, s.Record.TrimmedMs = 0, 0
	}
	g := gap
	if !bytes.Equal(g.Start, m.Start) {
		g = s.divide(gap, m.Start)
	}
	if !bytes.Equal(g.End, m.End) {
		s.divide(g, m.End)
	}
	g.State, g.Source, g.Move = command.KVRange_ARRIVING, m.Source, m.Id
	s.amend(g)
	return nil
}

// arriving gives the range of a move; nil if it is not under way here.
func (s *stage) arriving(m *command.KVMove) *Range {
	if g := s.RangeAt(m.Start); g.State == command.KVRange_ARRIVING && g.Source == m.Source && g.Move == m.Id {
		return g
	}
	return nil
}

// fill takes records and fences over, and answers with the range's totals so far.
func (a applier) fill(c *command.KVMoveStep) (*command.KVResult, error) {
	s, err := a.stage(opMove, c.Move.Table)
	if err != nil {
		return nil, err
	}
	g := s.arriving(c.Move)
	if g == nil {
		return nil, moveOver()
	}
	for _, rec := range c.Records {
		s.file(g, rec, c.First)
	}
	for _, f := range c.Fences {
		s.tx.Fence(dc.Fence{Lock: string(f.Lock), Token: f.Token})
	}
	s.amend(g)
	s.flush()
	return &command.KVResult{Move: &command.KVMove{Range: &command.KVRange{Rows: g.Rows, Bytes: g.Bytes}}}, nil
}

// file stores or removes a record of a range that is not served, with what belongs to it: totals, its place among the expiries, its mark. first spares the look for
// what it replaces.
func (s *stage) file(g *Range, rec *command.KVRecord, first bool) {
	switch rec.Key[0] {
	case rowRow:
		key := pathOf(rec.Key)
		before, was := []byte(nil), false
		if !first {
			before, was = s.tx.Get(rec.Key)
		}
		s.reindex(key, g.tally(key, before, was, -1), g.tally(key, rec.Value, !rec.Gone, +1))
		s.indexRecord(rec, before, was)
		s.Record.Flat = s.Record.Flat && bytes.IndexByte(key, '/') < 0
	case rowUndo:
		stored, revision := takeUndo(rec.Key)
		k := markKey(stored, revision)
		if rec.Gone {
			if mark, ok := s.tx.Get(k); ok && s.nowMs != 0 {
				s.keepTime(k, mark)
			}
			s.tx.Delete(k)
			break
		}
		s.tx.Set(k, rec.Mark)
		s.trimFrom(revision)
	case rowMark:
		s.keepTime(rec.Key, rec.Value)
		return
	case rowVersion:
		s.Record.Versions = max(s.Record.Versions, 1) // so that they go with their rows
	case rowRemoved:
		s.scheduleRemoved()
	}
	if rec.Gone {
		s.tx.Delete(rec.Key)
	} else {
		s.tx.Set(rec.Key, rec.Value)
	}
}

// tally counts a stored row into the range's totals, or out of them, and tells when it expires.
func (g *Range) tally(key, stored []byte, there bool, sign int64) (expiresMs int64) {
	if !there {
		return 0
	}
	r := decodeRow(stored)
	if !r.Dir {
		g.Rows, g.Bytes = g.Rows+sign, g.Bytes+sign*int64(len(key)+len(r.Value))
	}
	return r.ExpiresMs
}

// conclude adopts a range or discards it. It may be repeated, and may come without an ARRIVE before it.
func (a applier) conclude(m *command.KVMove, adopt bool) (*command.KVResult, error) {
	if m.Id <= concluded(a.tx, m.Source) {
		return &command.KVResult{}, nil
	}
	if s, err := a.stage(opMove, m.Table); err == nil {
		switch g := s.arriving(m); {
		case g == nil && adopt:
			return nil, dc.Errorf(dc.Internal, opMove, "", "group %d has released a range that has not arrived", m.Source)
		case adopt:
			s.adopt(m, g)
		case g != nil:
			s.abandon(g)
		}
		s.flush()
		if adopt && m.ClockMs != 0 {
			a.markTime(m.Table)
		}
	}
	a.tx.Set(concludedKey(m.Source), tuple.AppendUint(nil, m.Id))
	return &command.KVResult{}, nil
}

// adopt begins above the source's revision: a row's version never goes back, and what was read there as of a revision stays true.
func (s *stage) adopt(m *command.KVMove, g *Range) {
	g.State, g.Source, g.Move = command.KVRange_SERVED, 0, 0
	g.Epoch, g.Auto, g.JoinedFrom, g.JoinedTo = m.Range.Epoch, m.Range.Auto, m.Range.JoinedFrom, m.Range.JoinedTo
	s.renew(g)
	s.voidVerdicts()
	s.adoptText()
	s.adoptTimes(m)
	s.countCommit() // its rows may have a part of a transaction that ran in one group
	s.Record.Rows += uint64(g.Rows)
	s.Record.Bytes += uint64(g.Bytes)
	s.state.Revision, s.Record.Oldest = max(s.state.Revision, m.Revision), max(s.Record.Oldest, m.Oldest)
	s.state.ClockMs = max(s.state.ClockMs, m.ClockMs) // rows that had expired there must not come back here
	s.tx.Emit(Resized{s.id, s.tx.Clock()})
}

func (s *stage) abandon(g *Range) {
	g.State, g.Cursor = command.KVRange_LEFT, nil
	s.amend(g)
	s.tx.Emit(Abandoned{s.id})
}

// Left gives the start of a range of the table whose records are to be purged.
func (t *Table) Left() (start []byte, ok bool) {
	for g := range t.Ranges(Span{}) {
		if g.State == command.KVRange_LEFT {
			return g.Start, true
		}
	}
	return nil, false
}

// purge removes some records of a range that has left. After the last it is a gap, one with those beside it.
func (s *stage) purge(c *command.KVPurge) error {
	g := s.RangeAt(c.Start)
	if g.State != command.KVRange_LEFT {
		return nil
	}
	p, seen := Part{s.id, s.Record.Hashed, []Span{g.Span()}}, 0
	var gone []*command.KVRecord
	var cursor []byte
	spans := p.records()
	for i := range spans {
		spans[i].KeysOnly = true
	}
	for k := range walk(s.tx, spans, g.Cursor) {
		if p.holds(k) {
			gone = append(gone, &command.KVRecord{Key: bytes.Clone(k), Gone: true})
		}
		if seen++; seen == purgeRecords {
			cursor = bytes.Clone(k)
			break
		}
	}
	for _, rec := range gone {
		if s.file(g, rec, false); s.entryBytes >= buildBytes {
			cursor = rec.Key
			break
		}
	}
	if s.amend(g); cursor != nil {
		g.Cursor = cursor
		return nil
	}
	g.KVRange = &command.KVRange{Id: g.Id, Start: g.Start, State: command.KVRange_AWAY}
	if len(g.End) > 0 {
		if next := s.RangeAt(g.End); next.State == command.KVRange_AWAY {
			s.unite(g, next)
		}
	}
	if len(g.Start) > 0 {
		if before := s.RangeAt(s.bounds.before(g.Start)); before.State == command.KVRange_AWAY {
			s.unite(before, g)
		}
	}
	return nil
}
