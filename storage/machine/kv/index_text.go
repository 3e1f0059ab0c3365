package kv

import (
	"cmp"
	"iter"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// Text indexes (docs/design/search.md). The machine queues the keys of changed rows, and stores the records that the
// leader computes from them. It never analyses text, because a new library version could give other words.

// TextQueued is emitted when keys are added to the queue of a text index.
type TextQueued struct {
	Table uint64
	AtMs  int64
}

// TextIndexed is emitted when keys are taken from it.
type TextIndexed struct{ Table uint64 }

// queueRecordKeys keeps a record of the longest keys below storage.MaxRowValueBytes. It is part of the format.
const queueRecordKeys = 256

// queueText adds a row to the queue. flushTextQueues writes the rows of the command together.
func (s *stage) queueText(ix *command.KVIndex, stored []byte) {
	if s.textKeys == nil {
		s.textKeys = map[uint64][][]byte{}
	}
	s.textKeys[ix.Spec.Id] = append(s.textKeys[ix.Spec.Id], pathOf(stored))
	if ix.Queue == nil {
		ix.Queue = &command.KVTextQueue{}
	}
	if ix.Queue.Queued++; Building(ix) {
		ix.Queue.Built = ix.Queue.Queued
	}
}

func (s *stage) flushTextQueues() {
	if s.textKeys == nil {
		return
	}
	for _, ix := range s.Record.Indexes {
		at := ix.Queue.GetQueued() - uint64(len(s.textKeys[ix.Spec.Id]))
		for keys := range slices.Chunk(s.textKeys[ix.Spec.Id], queueRecordKeys) {
			s.tx.Set(s.Text(ix).queueKey(at), encode(&command.KVTextKeys{AtMs: s.tx.Clock(), Keys: keys}))
			at += uint64(len(keys))
		}
	}
	s.textKeys = nil
	s.tx.Emit(TextQueued{s.id, s.tx.Clock()})
}

// noteReaders records in a text index that the mode of a row or directory, which may be nil, excludes some reader.
func noteReaders(ix *command.KVIndex, r *command.KVRow) {
	open := uint32(0o444)
	if r.GetDir() {
		open = 0o555
	}
	if !ix.Spec.Text || r == nil || r.Dir && !hasPerm(r) || r.Mode&open == open {
		return
	}
	reader := r.Uid
	if open&^r.Mode&0o700 != 0 || ix.SoleReader != nil && *ix.SoleReader != reader {
		reader = 0
	}
	ix.SoleReader = &reader
}

// adoptText makes all searches, even those that have begun, wait for the rows of a range that has arrived.
func (s *stage) adoptText() {
	for _, ix := range s.Record.Indexes {
		if ix.Queue != nil {
			ix.Queue.Adopted = ix.Queue.Queued
		}
	}
}

func (s *stage) updateText(c *command.KVTextUpdate) error {
	const op = "kv.index"
	ix := s.indexByID(c.Index)
	if ix == nil || ix.Queue.GetUpdates() != c.IfUpdates {
		return dc.Errorf(dc.Conflict, op, "", "the index has changed since the update was computed")
	}
	x := s.Text(ix)
	if _, whole := command.CountPairs(c.Writes); !whole || c.Taken > x.Pending() {
		return dc.Errorf(dc.Invalid, op, "", "the update is cut short, or takes keys that were not queued")
	}
	for rest := c.Writes; len(rest) > 0; {
		var w command.Pair
		if w, rest, _ = command.TakePair(rest); len(w.Value) == 0 {
			s.tx.Delete(x.recordKey(w.Key))
		} else {
			s.tx.Set(x.recordKey(w.Key), w.Value)
		}
	}
	q := x.Queue
	q.Updates++
	ix.Queue, s.amended = q, true
	if c.Taken == 0 {
		return nil
	}
	for q.Indexed += c.Taken; q.Head < q.Indexed; {
		end := q.Head + uint64(len(x.queuedAt(q.Head).Keys))
		if end > q.Indexed {
			break
		}
		s.tx.Delete(x.queueKey(q.Head))
		q.Head = end
	}
	s.tx.Emit(TextIndexed{s.id})
	return nil
}

// A TextIndex is a text index in one state of a table. Its Get and Scan make it a text.Store.
type TextIndex struct {
	Spec  *command.KVIndexSpec
	Queue *command.KVTextQueue

	stored *command.KVIndex
	table  *Table
}

// Text opens one of the table's text indexes.
func (t *Table) Text(ix *command.KVIndex) TextIndex {
	return TextIndex{ix.Spec, cmp.Or(ix.Queue, &command.KVTextQueue{}), ix, t}
}

// Texts opens all of the table's text indexes.
func (t *Table) Texts() (all []TextIndex) {
	for _, ix := range t.Record.Indexes {
		if ix.Spec.Text {
			all = append(all, t.Text(ix))
		}
	}
	return all
}

// TextNamed opens a text index for a search. It may still be building.
func (t *Table) TextNamed(op, name string) (TextIndex, error) {
	ix := t.Index(name)
	switch {
	case ix == nil:
		return TextIndex{}, noIndex(op, name)
	case !ix.Spec.Text:
		return TextIndex{}, dc.Errorf(dc.Invalid, op, "",
			"index %s is a JSON index; query it through .dc/index or .dc/scan", name)
	}
	return t.Text(ix), nil
}

// Building tells whether the index lacks rows that are older than it.
func (x TextIndex) Building() bool { return Building(x.stored) || x.Queue.Indexed < x.Queue.Built }

// Reached tells whether the index can answer a search that began when the queue ended at a position.
func (x TextIndex) Reached(position uint64) bool {
	return !x.Building() && x.Queue.Indexed >= max(min(position, x.Queue.Queued), x.Queue.Adopted)
}

// HidesFrom tells whether the index may have rows that a user who can list the table may not read.
func (x TextIndex) HidesFrom(uid uint32) bool {
	return uid != 0 && x.stored.SoleReader != nil && *x.stored.SoleReader != uid
}

// Pending returns the number of keys in the queue.
func (x TextIndex) Pending() uint64 { return x.Queue.Queued - x.Queue.Indexed }

// LagMs returns the age of the oldest change that is not indexed; 0 if there is none.
func (x TextIndex) LagMs(nowMs int64) int64 {
	if x.Pending() == 0 {
		return 0
	}
	return max(1, nowMs-x.queuedAt(x.Queue.Head).AtMs)
}

// PendingKeys yields the keys in the queue, oldest first. A key comes once for each change.
func (x TextIndex) PendingKeys() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for at := x.Queue.Head; at < x.Queue.Queued; {
			for _, key := range x.queuedAt(at).Keys {
				if at++; at > x.Queue.Indexed && !yield(key) {
					return
				}
			}
		}
	}
}

// queuedAt reads a record by its position. A scan would have to pass the tombstones of earlier ones.
func (x TextIndex) queuedAt(position uint64) *command.KVTextKeys {
	record := &command.KVTextKeys{}
	if !load(x.table.r, x.queueKey(position), record) {
		panic("kv: the queue of a text index lacks a record")
	}
	return record
}

func (x TextIndex) queueKey(position uint64) []byte {
	return tuple.AppendUint(indexPrefix(rowTextQueue, x.table.id, x.Spec.Id), position)
}

func (x TextIndex) recordKey(key []byte) []byte {
	return append(indexPrefix(rowText, x.table.id, x.Spec.Id), key...)
}

// Row reads a row of the table, whether the group serves it or not. It returns nil for a directory and for no row.
func (x TextIndex) Row(r Rows, key []byte) *command.KVRow {
	if row := storedRow(r, x.table.id, key); !row.GetDir() {
		return unlessExpired(r, row)
	}
	return nil
}

// Get reads a record of the index.
func (x TextIndex) Get(key []byte) ([]byte, bool) { return x.table.r.Get(x.recordKey(key)) }

// Scan yields the records of the index from start on and before end.
func (x TextIndex) Scan(start, end []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		span := storage.Span{Start: x.recordKey(start), End: x.recordKey(end)}
		x.table.r.Scan(span)(func(k, v []byte) bool { return yield(k[indexPrefixBytes:], v) })
	}
}
