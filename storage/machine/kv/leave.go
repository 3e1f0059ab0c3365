package kv

import (
	"bytes"
	"fmt"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// A range moves by commands in two logs, which the source's leader proposes (docs/design/tables.md#moving-ranges):
//
//	source                                      target
//	LEAVE     SERVED -> LEAVING                 ARRIVE   AWAY -> ARRIVING
//	                                            FILL     all records; then those that were Touched meanwhile
//	FREEZE    -> FROZEN: no more writes         FILL     the last ones, and the fences
//	RELEASE   -> RELEASED: no way back          ADOPT    -> SERVED
//	FINISH    -> LEFT, and KVPurge -> AWAY
//
// Before RELEASE, CALL_OFF makes the range SERVED again; the target then hears DISCARD (-> LEFT), and FINISH only forgets the move. So whoever finds a
// move unfinished proposes CALL_OFF, learns from its answer whether that came too late, and tells the target accordingly. At no time do two groups
// write a range, and one reads it only while no other writes it.

// Leaving is emitted when a move begins.
type Leaving struct{}

// Touched is emitted when records of a table are written while one of its ranges is leaving.
type Touched struct {
	Table  uint64
	Number uint64   // from 1 for each move: whoever copies can tell that none was missed
	Keys   [][]byte // as they are stored
}

func (a applier) moveStep(c *command.KVMoveStep) (*command.KVResult, error) {
	switch c.Step {
	case command.KVMoveStep_LEAVE:
		return a.leave(c.Move)
	case command.KVMoveStep_FREEZE, command.KVMoveStep_RELEASE, command.KVMoveStep_CALL_OFF, command.KVMoveStep_FINISH:
		return a.goOn(c.Step, c.Move)
	case command.KVMoveStep_ARRIVE:
		return a.amending(opMove, c.Move.Table, func(s *stage) error { return s.arrive(c.Move) })
	case command.KVMoveStep_FILL:
		return a.fill(c)
	case command.KVMoveStep_ADOPT, command.KVMoveStep_DISCARD:
		return a.conclude(c.Move, c.Step == command.KVMoveStep_ADOPT)
	}
	panic(fmt.Sprintf("kv: unknown step %d of a move", c.Step))
}

const opMove = "kv.move"

// Outgoing gives the move that a group has begun and not finished; nil if there is none.
func Outgoing(r storage.Reader) *command.KVMove {
	if m := (&command.KVMove{}); load(r, outgoingKey, m) {
		return m
	}
	return nil
}

func (a applier) leave(m *command.KVMove) (*command.KVResult, error) {
	if Outgoing(a.tx) != nil {
		return nil, dc.Errorf(dc.Again, opMove, "", "another range is leaving the group")
	}
	res, err := a.amending(opMove, m.Table, func(s *stage) error {
		g := s.RangeAt(m.Start)
		if g.State != command.KVRange_SERVED {
			return notServed(opMove, m.Start, g)
		}
		s.state.Moves++
		g.State, s.Record.Leaving, s.Record.Touches = command.KVRange_LEAVING, true, 0
		s.amend(g)
		m.Id, m.Start, m.End, m.Hashed, m.Range = s.state.Moves, g.Start, g.End, s.Record.Hashed, g.KVRange
		s.tx.Set(outgoingKey, encode(m))
		s.tx.Emit(Leaving{})
		return nil
	})
	if err == nil {
		res.Move = m
	}
	return res, err
}

// goOn does a step at the source after LEAVE. Only the id of asked counts, and for RELEASE its totals and marks.
func (a applier) goOn(step command.KVMoveStep_Step, asked *command.KVMove) (*command.KVResult, error) {
	m := Outgoing(a.tx)
	if m.GetId() != asked.Id {
		return nil, moveOver()
	}
	res := &command.KVResult{Move: m}
	s, err := a.stage(opMove, m.Table)
	switch {
	case err == nil:
		if err := s.goOn(step, m, asked); err != nil {
			return nil, err
		}
		s.flush()
		res.Touches, res.More = s.Record.Touches, s.lentIn(partOf(m))
	case step == command.KVMoveStep_FREEZE || step == command.KVMoveStep_RELEASE: // of a dropped table, the move can only end
		return nil, err
	}
	if step == command.KVMoveStep_FINISH {
		a.tx.Delete(outgoingKey)
	} else {
		a.tx.Set(outgoingKey, encode(m))
	}
	return res, nil
}

func moveOver() error { return dc.Errorf(dc.Stale, opMove, "", "the move was called off") }

func (s *stage) goOn(step command.KVMoveStep_Step, m, asked *command.KVMove) error {
	g, state := s.RangeAt(m.Start), m.Range.State // once it is called off, the range may be split and merged
	underWay := state == command.KVRange_LEAVING || state == command.KVRange_FROZEN
	switch {
	case step == command.KVMoveStep_FREEZE && underWay:
		g.State = command.KVRange_FROZEN
	case step == command.KVMoveStep_RELEASE && state == command.KVRange_FROZEN && !s.lentIn(partOf(m)):
		s.release(m, g, asked.Range)
		s.releaseTimes(m, asked.MarksFrom)
	case step == command.KVMoveStep_CALL_OFF && underWay:
		g.State, s.Record.Leaving = command.KVRange_SERVED, false
	case step == command.KVMoveStep_FINISH && state == command.KVRange_RELEASED:
		s.abandon(g)
	case step == command.KVMoveStep_CALL_OFF, step == command.KVMoveStep_FINISH && !underWay:
		return nil
	default:
		return moveOver()
	}
	s.amend(g)
	m.Range = g.KVRange
	return nil
}

// release is where the range ceases to be this group's. A range's own totals are estimates; the target has counted, so the table's stay exact.
func (s *stage) release(m *command.KVMove, g *Range, counted *command.KVRange) {
	s.renew(g)
	s.voidVerdicts()
	g.State, s.Record.Leaving = command.KVRange_RELEASED, false
	s.Record.Kept = slices.DeleteFunc(s.Record.Kept, func(k *command.KVKeptValues) bool {
		return k.PendingMs != 0 && g.Span().Has(s.Route(k.Key)) // the end of the reservation would not come here
	})
	s.Record.Rows -= uint64(counted.GetRows())
	s.Record.Bytes -= uint64(counted.GetBytes())
	if m.Revision, m.Oldest = s.state.Revision, s.Record.Oldest; s.Record.HistoryMs == 0 {
		m.Oldest = m.Revision
	}
	m.ClockMs = s.nowMs
	s.tx.Emit(Changed{s.id}) // watchers that wait here have to ask elsewhere
}

func partOf(m *command.KVMove) Part { return Part{m.Table, m.Hashed, []Span{{m.Start, m.End}}} }

// records gives where the records of a part of one span are: rows, and the three kinds of their earlier values.
// Marks go with undo records.
func (p Part) records() []storage.Span {
	return []storage.Span{p.stored(rowRow)[0], p.stored(rowUndo)[0], p.stored(rowVersion)[0], p.stored(rowRemoved)[0]}
}

// Covers tells whether a key of a Touched event is of a moving range.
func Covers(m *command.KVMove, stored []byte) bool { return partOf(m).holds(stored) }

// Records gives records of a moving range after a stored key, up to about limitBytes, and the key to go on after; nil at the end.
func Records(r storage.Reader, m *command.KVMove, after []byte, limitBytes int) (records []*command.KVRecord, next []byte) {
	p, table := partOf(m), loadTable(r, m.Table)
	for k, v := range walk(Unpacked(r), p.records(), after) {
		if limitBytes -= len(k); !p.hashed || p.holds(k) {
			rec := record(r, bytes.Clone(k), bytes.Clone(v))
			records, limitBytes = append(records, rec), limitBytes-len(v)-IndexingBytes(table, rec)
		}
		if limitBytes <= 0 {
			return records, bytes.Clone(k)
		}
	}
	return records, nil
}

// Record gives what has become of a key of a Touched event.
func Record(r storage.Reader, stored []byte) *command.KVRecord {
	if v, ok := Unpacked(r).Get(stored); ok {
		return record(r, stored, v)
	}
	return &command.KVRecord{Key: stored, Gone: true}
}

func record(r storage.Reader, k, v []byte) *command.KVRecord {
	rec := &command.KVRecord{Key: k, Value: v}
	if k[0] == rowUndo {
		rec.Mark, _ = r.Get(markKey(takeUndo(k)))
	}
	return rec
}
