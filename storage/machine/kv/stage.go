package kv

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/storage"
	"missingos/storage/command"
)

// Resized is emitted when a table's ranges may have to be split or merged for another reason than that a client wrote to it.
type Resized struct {
	Table uint64
	AtMs  int64
}

// A stage collects what one command changes; nothing is written before the whole command is known to succeed.
type stage struct {
	*Table
	applier
	entryBytes int // the work on indexes, which ends a batch: entries for arrays, and old values to parse

	state      *command.KVState
	changed    bool // a revision is taken for the staged rows
	written    bool // rows were: the table's time moves
	amended    bool // the table's record, or the group's, has changed otherwise
	rebound    bool // bounds have
	packing    bool // staged rows that are small, and in blank, go into packs
	metExpired bool // row has left one out
	undoBytes  int
	rows       stagedRows
	lastKey    []byte    // that was read or staged: a row is looked at before it is written
	lastRow    stagedRow // of that key
	expiries   []expiry
	parents    map[string]int // how many staged rows are below a key
	blank      storage.Span   // in which the shard is known to have no row
	touched    [][]byte
	scratch    []byte
	keys       []byte          // room for stored keys
	spare      []command.KVRow // and for rows

	movedTo map[string][]byte // where a rename has moved rows, by their old stored keys; only for history

	textKeys map[uint64][][]byte // for the queues of text indexes, by index
}

// stage opens a table; dc.NotFound if it was dropped.
func (a applier) stage(op string, table uint64) (*stage, error) {
	t, err := openTable(a.tx, op, table, a.seesTrash)
	if err != nil {
		return nil, err
	}
	s := &stage{Table: t, applier: a, state: loadState(a.tx), parents: map[string]int{}}
	if !t.Known && a.version > 1 {
		t.Record.Auto, t.Record.Flat, t.Record.Ranges, t.Record.LastRange = true, true, 1, 1
		t.RangeAt(nil).changed = true
	}
	return s, nil
}

// amend has a range's record stored, with the table's.
func (s *stage) amend(g *Range) {
	s.amended, g.changed = true, true
	if s.Record.Ranges == 0 {
		s.Record.Ranges, s.Record.LastRange = 1, 1
	}
}

// row reads a row or directory mark as the command has left it so far; nil if there is none, or it has expired.
func (s *stage) row(key []byte) *command.KVRow {
	r := s.record(key)
	if expired(s.tx, r) {
		s.metExpired = true
		return nil
	}
	return r
}

// record is row, and also returns one that has expired.
func (s *stage) record(key []byte) *command.KVRow {
	if len(key) > dc.MaxKeyBytes { // there is none, and a shard must not be asked for one
		return nil
	}
	if s.lastKey != nil && bytes.Equal(key, s.lastKey) {
		return s.lastRow.row
	}
	s.lastKey, s.lastRow = key, stagedRow{stored: s.storedKey(key)}
	if staged := s.rows.find(s.lastRow.stored); staged != nil {
		s.lastRow.row = staged.row
	} else if value, ok := s.stored(s.lastRow.stored); ok {
		s.lastRow.row = decodeRow(value)
	}
	return s.lastRow.row
}

// storedKey is rowKey, in the room that was reserved if that is enough.
func (s *stage) storedKey(key []byte) []byte {
	if cap(s.keys) < tableBytes+len(key)+keySlack {
		return rowKey(s.id, key)
	}
	stored := appendRowKey(s.keys, s.id, key)
	s.keys = stored[len(stored):]
	return slices.Clip(stored)
}

// stored reads a row as it was before the command.
func (s *stage) stored(key []byte) ([]byte, bool) {
	if s.isBlank(key) {
		return nil, false
	}
	return s.tx.Get(key)
}

func (s *stage) isBlank(key []byte) bool {
	return bytes.Compare(key, s.blank.End) < 0 && bytes.Compare(s.blank.Start, key) <= 0
}

// nextRevision is the revision of this command's changes.
func (s *stage) nextRevision() uint64 {
	if !s.changed {
		s.changed, s.state.Revision = true, cmp.Or(s.revision, s.revisionAfter(s.state))
	}
	return s.state.Revision
}

func (a applier) revisionAfter(state *command.KVState) uint64 {
	if state.Timed {
		return max(state.Revision+1, uint64(a.tx.Clock())*1000)
	}
	return state.Revision + 1
}

// set stages a row (nil: its removal) under a valid key, and keeps the table's totals.
func (s *stage) set(key []byte, r *command.KVRow) {
	if s.metExpired && r != nil {
		s.removeExpiredParents(key)
	}
	old := s.record(key)
	s.lastRow.row = r
	s.reindex(key, old.GetExpiresMs(), r.GetExpiresMs())
	if s.Record.HistoryMs > 0 || s.Record.Versions > 1 {
		s.undoBytes += len(old.GetValue())
	}
	if old != nil && !old.Dir {
		s.count(key, -1, -int64(len(key)+len(old.Value)))
	}
	if r != nil && !r.Dir {
		s.count(key, 1, int64(len(key)+len(r.Value)))
	}
	if len(s.Record.Indexes) == 0 {
		old = nil // only indexes need it to stay in memory
	} else {
		s.entryBytes += len(old.GetValue())
		s.estimateEntries(key, old)
		s.estimateEntries(key, r)
	}
	if s.rows.put(s.lastRow.stored, old, r) != nil {
		s.countBelow(key, -1)
	}
	if r != nil {
		s.countBelow(key, 1)
	}
}

func (s *stage) countBelow(key []byte, n int) {
	for parent := range parentsOf(key) {
		s.parents[string(parent)] += n
		s.Record.Flat = false
	}
}

// flush writes what is staged.
func (s *stage) flush() {
	if s.flushRows(); !s.written && !s.amended {
		return
	}
	s.flushExpiries()
	s.flushTextQueues()
	for _, start := range slices.Sorted(maps.Keys(s.ranges)) {
		if g := s.ranges[start]; g.changed {
			s.tx.Set(rangeKey(s.id, g.Start), encode(g.KVRange))
		}
	}
	if s.indexed && s.rebound || !s.indexed && s.version > 1 && s.Record.Ranges > 1 {
		s.tx.Set(boundsKey(s.id), s.bounds)
	}
	if len(s.touched) > 0 {
		s.Record.Touches++
		s.tx.Emit(Touched{s.id, s.Record.Touches, s.touched})
	}
	if s.written {
		s.Record.MtimeMs = s.tx.Clock()
	}
	s.tx.Set(tableKey(s.id), encode(s.Record))
	if s.written || s.version > 1 {
		s.state.ClockMs = max(s.state.ClockMs, s.nowMs)
		s.tx.Set(stateKey, encode(s.state))
	}
}

// flushRows writes the staged rows under their revision; what is staged after it takes another.
func (s *stage) flushRows() {
	if !s.changed {
		return
	}
	if s.Record.HistoryMs > 0 {
		s.remember()
	}
	packed := s.rows.all[:0]
	for _, staged := range s.rows.all {
		stored, r := staged.stored, staged.row
		s.updateIndexes(stored, staged.old, r)
		if len(s.Record.Kept) > 0 && !jsonfield.Unfinished(r.GetValue()) {
			s.endReservation(pathOf(stored))
		}
		if s.Record.Versions > 0 {
			s.keepVersion(stored, r)
		}
		switch {
		case r == nil:
			s.erase(stored)
		case s.packing && staged.bytes() <= packedRowBytes && s.isBlank(stored):
			packed = append(packed, staged)
			s.touch(stored)
		default:
			s.scratch = command.Append(s.scratch[:0], r)
			s.store(stored, s.scratch)
		}
	}
	s.tx.storePacked(packed)
	clear(s.parents)
	s.rows, s.changed, s.written = stagedRows{all: s.rows.all[:0]}, false, true
}

// store writes a record that goes with its range when that moves; erase removes one. Both keep the key.
func (s *stage) store(key, value []byte) {
	s.tx.Set(key, value)
	s.touch(key)
}

func (s *stage) erase(key []byte) {
	s.tx.Delete(key)
	s.touch(key)
}

func (s *stage) touch(key []byte) {
	if s.Record.Leaving {
		s.touched = append(s.touched, key)
	}
}

// below tells whether there are rows below a key that this command leaves there. Expired ones count, because a
// directory outlasts its rows.
func (s *stage) below(key []byte) bool {
	if s.Record.Flat {
		return false
	}
	if s.parents[string(key)] > 0 {
		return true
	}
	prefix := rowKey(s.id, key)
	if s.isBlank(prefix) && !bytes.HasPrefix(s.blank.End, prefix) {
		return false
	}
	for k := range s.tx.Scan(keysUnder(prefix)) {
		if len(k) == len(prefix) {
			continue
		}
		if staged := s.rows.find(k); staged == nil || staged.row != nil {
			return true
		}
	}
	return false
}

// isDir tells whether key is a directory: it was made one, or has rows below.
func (s *stage) isDir(key []byte) bool {
	if r := s.row(key); r != nil {
		return r.Dir
	}
	return s.below(key)
}

// checkParents makes sure that nothing on the way to key is a row.
func (s *stage) checkParents(op string, key []byte) error {
	for parent := range parentsOf(key) {
		if r := s.row(parent); r != nil && !r.Dir {
			return dc.Errorf(dc.NotDir, op, shorten(key), "%s is a row, so nothing can be below it", shorten(parent))
		}
	}
	return nil
}

// place makes sure that a row can stand at key, and gives the one that does, if any.
func (s *stage) place(op string, key []byte) (*command.KVRow, error) {
	if err := CheckKey(op, key); err != nil {
		return nil, err
	}
	old := s.row(key)
	if old != nil && !old.Dir {
		return old, nil // its parents are fine, and nothing is below it
	}
	if old != nil || s.below(key) {
		return nil, dc.Errorf(dc.IsDir, op, shorten(key), "there are columns below it, or it was made a directory")
	}
	return nil, s.checkParents(op, key)
}

// write stages a value for key on top of old. One that replaces the old value lives as long as the table says; a part of it that changes leaves its
// row's end as it is.
func (s *stage) write(key, value []byte, old *command.KVRow, replaces bool, owner *command.KVOwner) *command.KVRow {
	if replaces || old == nil {
		return s.writeUntil(key, value, old, s.end(s.Record.TtlMs), owner)
	}
	return s.writeUntil(key, value, old, old.ExpiresMs, owner)
}

// writeUntil is write for a row that expires at endMs, or never if that is 0.
func (s *stage) writeUntil(key, value []byte, old *command.KVRow, endMs int64, owner *command.KVOwner) *command.KVRow {
	if len(s.spare) == 0 {
		s.spare = make([]command.KVRow, 1)
	}
	r := &s.spare[0]
	s.spare = s.spare[1:]
	r.Value, r.Revision, r.MtimeMs = value, s.nextRevision(), s.tx.Clock()
	if old != nil {
		r.Created, r.Mode, r.Uid, r.Gid = old.Created, old.Mode, old.Uid, old.Gid
	} else {
		r.Created, r.Mode, r.Uid, r.Gid = r.Revision, owner.GetMode(), owner.GetUid(), owner.GetGid()
	}
	r.ExpiresMs = endMs
	s.set(key, r)
	return r
}
