package kv

import (
	"bytes"
	"math"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"missingos/storage"
	"missingos/storage/command"
)

// History is kept by key, but the mode that protects a past value belongs to its row. So a reader follows the row
// through the undo records to where it is now, or to its last record. KVRow.Created tells the rows of one key apart,
// and the undo record of a rename names the new key.

// movedToField is the field that the undo record of a rename has beside those of a command.KVRow.
const movedToField = 15

// otherGroup stands for the new key of a row that was renamed into another group. It is no valid key.
const otherGroup = "/"

// maxFollowed bounds the renames whose end a Viewer remembers; at the bound it starts again.
const maxFollowed = 1 << 16

// moveAway stages the removal of a row that a rename puts under another key of this group, or in otherGroup.
func (s *stage) moveAway(from, to []byte) {
	if s.set(from, nil); !s.format013 || s.Record.HistoryMs == 0 {
		return
	}
	if s.movedTo == nil {
		s.movedTo = map[string][]byte{}
	}
	s.movedTo[string(rowKey(s.id, from))] = to
}

// withMovedTo returns the undo record of a stored row that is moved to a key; the row itself if the key is nil.
func withMovedTo(row, key []byte) []byte {
	if key == nil {
		return row
	}
	return protowire.AppendBytes(protowire.AppendTag(slices.Clip(row), movedToField, protowire.BytesType), key)
}

// An undoRecord is what the change of a revision has replaced.
type undoRecord struct {
	row      *command.KVRow // without its value; nil if there is no record
	revision uint64
	movedTo  []byte
}

// nextUndo returns the first undo record of a stored key that has a row, from a revision on.
func nextUndo(r Rows, stored []byte, from uint64) (u undoRecord) {
	for k, v := range r.Scan(storage.Span{Start: undoKey(stored, from), End: undoKey(stored, math.MaxUint64)}) {
		if len(v) == 0 {
			continue
		}
		_, u.revision = takeUndo(k)
		u.row = decodeRow(v)
		for u.row.Value = nil; len(v) > 0; {
			field, _, n := protowire.ConsumeField(v)
			if field == movedToField {
				key, _ := protowire.ConsumeBytes(v[1:])
				u.movedTo = bytes.Clone(key)
			}
			v = v[n:]
		}
		break
	}
	return u
}

// lastUndo returns the last undo record of the row that u is one of. Most rows have few, and some have millions, so
// the search takes turns between the next record and the middle of the revisions that are left.
func lastUndo(r Rows, stored []byte, u undoRecord, latest uint64) undoRecord {
	for halve := false; u.revision < latest; halve = !halve {
		from := u.revision + 1
		if halve {
			from += (latest - from) / 2
		}
		if next := nextUndo(r, stored, from); next.row != nil && next.row.Created == u.row.Created {
			u = next
		} else {
			latest = from - 1
		}
	}
	return u
}

// A renameID names the rename of one row by its new key.
type renameID struct {
	to       string
	revision uint64
}

// follow returns the row or directory that a key had at a revision, or else got next, as it is now or was last. The
// Row is nil if there is no such record. A row that has gone to another group is as it was last in this one, and has
// the Key otherGroup.
func (v *Viewer) follow(key []byte, revision uint64) Entry {
	var renames []renameID
	end, followed := Entry{Key: key}, *v.followed
	for {
		u := v.endAt(key, revision)
		if u.row != nil {
			end = Entry{Key: key, Row: u.row}
		}
		if u.movedTo == nil {
			break
		}
		if !v.canFollow(u) {
			end.Key = []byte(otherGroup)
			break
		}
		key, revision = u.movedTo, u.revision
		id := renameID{string(key), revision}
		if known, ok := followed[id]; ok {
			end = known
			break
		}
		renames = append(renames, id)
	}
	if len(followed) >= maxFollowed {
		clear(followed)
	}
	for _, id := range renames {
		followed[id] = end
	}
	return end
}

// canFollow tells whether this group knows what has become of a row after a rename.
func (v *Viewer) canFollow(rename undoRecord) bool {
	if v.ranges == nil {
		v.ranges, _ = openTable(v.now, v.today.op, v.table, true) // nil if the table is gone
	}
	return string(rename.movedTo) != otherGroup && v.ranges != nil &&
		v.ranges.RangeAt(v.ranges.Route(rename.movedTo)).Readable()
}

// endAt is one step of follow: it returns the row as it is now if it still has the key, and else its last undo record.
func (v *Viewer) endAt(key []byte, revision uint64) undoRecord {
	stored, now := rowKey(v.table, key), storedRow(v.now, v.table, key)
	if now != nil && now.Created <= revision {
		return undoRecord{row: now}
	}
	first := nextUndo(v.now, stored, revision+1)
	if first.row == nil || now != nil && now.Created == first.row.Created {
		return undoRecord{row: now}
	}
	return lastUndo(v.now, stored, first, loadState(v.now).Revision)
}

// lastVersion returns the newest kept version of a row that another has replaced by a rename; nil if there is none.
func lastVersion(r Rows, table uint64, key []byte, row *command.KVRow) *command.KVRow {
	stored := rowKey(table, key)
	for _, replaced := range slices.Backward(keptVersions(r, stored)) {
		b, _ := r.Get(versionKey(stored, replaced))
		if version := decodeRow(b); version.Created == row.Created {
			return version
		}
	}
	return nil
}
