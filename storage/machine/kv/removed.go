package kv

import (
	"bytes"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// `rm -r` removes a table's rows before the table. So that the trash gets them too, a table with a trash keeps removed
// rows for a while, and puts them back when their remover drops it (docs/design/safeguards.md).

// RemovedDue is emitted when a table needs a KVRemovedStep at a time.
type RemovedDue struct {
	Table uint64
	AtMs  int64
}

func (s *stage) removedSpan() storage.Span { return keysUnder(retag(rowRemoved, tablePrefix(s.id))) }

// keepRemoved records a row or directory that is being removed. It writes, so nothing may fail after it.
func (s *stage) keepRemoved(c *command.KVRemove, old *command.KVRow) {
	if c.Remover == 0 || old == nil || s.Record.Safeguards.GetTrashMs() == 0 {
		return
	}
	record := &command.KVRemoved{Remover: c.Remover, AtMs: s.tx.Clock(), Row: encode(old)}
	s.store(retag(rowRemoved, rowKey(s.id, c.Key)), encode(record))
	s.scheduleRemoved()
}

func (s *stage) scheduleRemoved() {
	if s.Record.RemovedStepMs == 0 {
		s.stepRemovedAt(s.tx.Clock() + dc.KVRemovedTime.Milliseconds())
	}
}

func (s *stage) stepRemovedAt(atMs int64) {
	s.Record.RemovedStepMs, s.amended = atMs, true
	s.tx.Emit(RemovedDue{s.id, atMs})
}

// maxRemovers is part of the format.
const maxRemovers = 8

// noteRemover adds a remover to the table's record, and reports whether it is new. Bringing the ranges of a large table
// home can outlast its rmdir, which another process then repeats.
func (s *stage) noteRemover(remover uint64) bool {
	t := s.Record
	if remover == 0 || slices.Contains(t.Removers, remover) {
		return false
	}
	t.Removers = append(t.Removers[max(0, len(t.Removers)-maxRemovers+1):], remover)
	return true
}

// beginRestoring is a part of the drop of an empty table, all of whose ranges are here. The caller stores the record.
func (s *stage) beginRestoring(c *command.KVDrop) error {
	t := s.Record
	if s.noteRemover(c.Remover); len(t.Removers) == 0 || !c.OnlyIfEmpty || t.RemovedStepMs == 0 {
		t.Removers = nil
		return nil
	}
	if t.Leaving {
		return dc.Errorf(dc.WrongEpoch, "kv.drop", "", "a range of the table is being moved")
	}
	t.Restoring, t.RemovedCursor = true, nil
	s.stepRemovedAt(s.tx.Clock())
	return nil
}

// stepRemoved goes on with a pass over the records, and schedules the next step or pass.
func (s *stage) stepRemoved() error {
	t, span := s.Record, s.removedSpan()
	span.KeysOnly = false
	var page []*command.KVRecord
	more, size := false, 0
	for k, v := range walk(s.tx, []storage.Span{span}, t.RemovedCursor) {
		if more = len(page) == buildRows || size >= buildBytes; more {
			break
		}
		page, size = append(page, &command.KVRecord{Key: bytes.Clone(k), Value: bytes.Clone(v)}), size+len(k)+len(v)
	}
	for _, rec := range page {
		if s.entryBytes >= buildBytes {
			more = true
			break
		}
		s.settleRemoved(rec)
		t.RemovedCursor = rec.Key
	}
	if s.amended = true; more {
		s.stepRemovedAt(s.tx.Clock())
		return nil
	}
	if t.Restoring {
		t.Restoring, t.Removers = false, nil
	}
	t.RemovedCursor, t.RemovedStepMs = nil, 0
	for range s.tx.Scan(s.removedSpan()) {
		s.scheduleRemoved()
		break
	}
	return nil
}

// settleRemoved puts a row back, forgets it, or leaves it for the next pass.
func (s *stage) settleRemoved(rec *command.KVRecord) {
	removed := &command.KVRemoved{}
	decode(rec.Value, removed)
	switch old := s.tx.Clock()-removed.AtMs >= dc.KVRemovedTime.Milliseconds(); {
	case s.Record.Restoring && slices.Contains(s.Record.Removers, removed.Remover):
		s.putBack(pathOf(rec.Key), decodeRow(removed.Row))
	case !old && s.Record.Safeguards.GetTrashMs() > 0:
		return
	}
	s.erase(rec.Key)
}

// putBack writes a row, unless its name has been used for something else since. Two rows that had a unique value one
// after the other both come back, the second as a temporary row.
func (s *stage) putBack(key []byte, row *command.KVRow) {
	if old, err := s.place("", key); old != nil || err != nil {
		return
	}
	for _, value := range s.uniqueValues(row) {
		for range s.holders(value, s.tx.Clock()) {
			row.Temporary = true
		}
	}
	row.Revision = s.nextRevision()
	s.set(key, row)
	s.flushRows()
}
