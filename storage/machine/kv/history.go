package kv

import (
	"bytes"
	"math"

	"missingos/storage"
	"missingos/storage/tuple"
)

// Changed is emitted when the history of a table grows or ends.
type Changed struct{ Table uint64 }

// What a mark says of its change.
const (
	markOther = iota // attributes, or a directory
	markPut
	markDelete
)

const (
	trimMarks   = 4096 // removed by one command
	trimPauseMs = 1000 // between two that have removed all that was due
	undoSuffix  = 2 + 8
)

// retag gives a key, or a bound of keys, another first byte.
func retag(row byte, k []byte) []byte { return append([]byte{row}, k[1:]...) }

// undoKey sorts as the row's key does: no segment begins with two zeros.
func undoKey(stored []byte, revision uint64) []byte {
	return tuple.AppendUint(append(retag(rowUndo, stored), 0, 0), revision)
}

func takeUndo(k []byte) (stored []byte, revision uint64) {
	revision, _, _ = tuple.TakeUint(k[len(k)-8:])
	return retag(rowRow, k[:len(k)-undoSuffix]), revision
}

func markKey(stored []byte, revision uint64) []byte {
	return append(tuple.AppendUint(retag(rowMark, stored[:tableBytes]), revision), stored[tableBytes:]...)
}

func takeMark(k []byte) (stored []byte, revision uint64) {
	revision, segments, _ := tuple.TakeUint(k[tableBytes:])
	return append(retag(rowRow, k[:tableBytes]), segments...), revision
}

// remember comes before the staged rows are written.
func (s *stage) remember() {
	revision := s.state.Revision
	for _, staged := range s.rows.all {
		stored, r, mark := staged.stored, staged.row, byte(markOther)
		before, was := s.stored(stored)
		if r != nil && !r.Dir {
			if r.Revision == revision {
				mark = markPut
			}
		} else if was && !decodeRow(before).Dir {
			mark = markDelete
		}
		s.store(undoKey(stored, revision), withMovedTo(before, s.movedTo[string(stored)]))
		s.tx.Set(markKey(stored, revision), append(tuple.AppendUint(nil, uint64(max(s.tx.Clock(), s.nowMs))), mark))
	}
	if s.tx.Emit(Changed{s.id}); s.Record.TrimMs == 0 {
		s.trimAt(s.tx.Clock() + s.Record.HistoryMs)
	}
}

// markTime adds a revision to a table's history that changes nothing, with a mark that has no key. Reads as of that
// revision lack the rows that have expired by now.
func (a applier) markTime(table uint64) {
	s, err := a.stage("kv.stat", table)
	if err != nil || s.Record.HistoryMs == 0 {
		return
	}
	s.tx.Set(markKey(tablePrefix(table), s.nextRevision()), timeMark(uint64(max(a.nowMs, s.state.ClockMs))))
	if s.Record.TrimMs == 0 {
		s.trimAt(s.tx.Clock() + s.Record.HistoryMs)
	}
	s.changed, s.amended = false, true
	s.flush()
}

// timeOf returns the latest time of a table's marks up to a revision, trimmed ones included; 0 if it had none.
func timeOf(r storage.Reader, table, revision uint64) (atMs int64) {
	prefix, t := tablePrefix(table), loadTable(r, table)
	span := storage.Span{Start: markKey(prefix, t.Trimmed), End: markKey(prefix, revision+1), Reverse: true}
	atMs = t.TrimmedMs
	for searched := 0; searched < maxEntriesSearched && bytes.Compare(span.Start, span.End) < 0; searched++ {
		marked := uint64(0)
		for k, v := range r.Scan(span) {
			at, _, _ := tuple.TakeUint(v)
			_, marked = takeMark(k)
			atMs = max(atMs, int64(at))
			break
		}
		// An earlier mark has a later time only if it is from a group whose clock is ahead. See revisionAfter.
		if int64(marked/1000) <= atMs {
			break
		}
		span.End = markKey(prefix, marked)
	}
	return atMs
}

// trimFrom follows the arrival of a mark, which may be older than all others.
func (s *stage) trimFrom(revision uint64) {
	s.Record.Trimmed = min(s.Record.Trimmed, revision)
	if soonMs := s.tx.Clock() + trimPauseMs; s.Record.TrimMs == 0 || s.Record.TrimMs > soonMs {
		s.trimAt(soonMs)
	}
}

// trimAt puts the table into the index of expiries, under the empty key; 0 takes it out.
func (s *stage) trimAt(ms int64) {
	s.reindex(nil, s.Record.TrimMs, ms)
	s.Record.TrimMs = ms
}

func (s *stage) setHistory(ms int64) {
	if s.Record.HistoryMs == 0 {
		s.Record.Oldest = s.state.Revision
	}
	s.Record.HistoryMs = ms
	s.trimAt(s.tx.Clock())
	s.tx.Emit(Changed{s.id})
}

// trim forgets some of the changes that are too old, and says when to go on.
func (s *stage) trim() {
	var old [][]byte
	now, next := s.tx.Clock(), int64(0)
	for k, v := range s.tx.Scan(storage.Span{Start: markKey(tablePrefix(s.id), s.Record.Trimmed), End: markKey(tablePrefix(s.id), math.MaxUint64)}) {
		at, _, _ := tuple.TakeUint(v)
		if due := int64(at) + s.Record.HistoryMs; due > now {
			next = max(due, now+trimPauseMs)
			break
		} else if len(old) == trimMarks {
			next = now
			break
		}
		if old = append(old, bytes.Clone(k)); s.nowMs != 0 {
			s.Record.TrimmedMs = max(s.Record.TrimmedMs, int64(at))
		}
	}
	for _, k := range old {
		stored, revision := takeMark(k)
		s.tx.Delete(k)
		if len(stored) > tableBytes { // see markTime
			s.erase(undoKey(stored, revision))
		}
		s.Record.Trimmed, s.Record.Oldest = revision, max(s.Record.Oldest, revision)
	}
	s.trimAt(next)
	s.amended = true
	s.flush()
}

// A Change is a row that was put, or, with a nil Row, deleted.
type Change struct {
	Entry
	Revision uint64
}

// A Position is before the changes of a revision, or after those up to a key.
type Position struct {
	Revision uint64
	After    []byte
}

// Changes gives what has happened to the keys that are wanted, by revision and key, up to about limitBytes, and where to go on; more is false if that is the
// present, or as far as a prepared transaction allows. dc.Stale if the position is not kept.
func Changes(r Rows, table uint64, from Position, wanted func(key []byte) bool, limitBytes int) (changes []Change, next Position, more bool, err error) {
	if err := kept(r, "kv.watch", table, from.Revision-1); err != nil {
		return nil, from, false, err
	}
	next = Position{Revision: loadState(r).Revision + 1} // a range that is arriving may have later marks
	if pending := Pending(r, table, wanted); len(pending) > 0 {
		if next.Revision = pending[0].Floor + 1; next.Revision <= from.Revision {
			return nil, from, false, nil
		}
	}
	span := storage.Span{Start: append(markKey(dirKey(table, from.After), from.Revision), 0), End: markKey(tablePrefix(table), next.Revision)}
	for k, v := range r.Scan(span) {
		stored, revision := takeMark(k)
		c, mark := Change{Entry{Key: pathOf(stored)}, revision}, v[len(v)-1]
		if mark != markOther && wanted(c.Key) {
			if mark == markPut {
				c.Row = Row(past{now: r, revision: revision}, table, c.Key)
			}
			changes = append(changes, c)
		}
		if limitBytes -= len(k) + len(c.Row.GetValue()); limitBytes <= 0 {
			return changes, Position{revision, c.Key}, true, nil
		}
	}
	return changes, next, false, nil
}
