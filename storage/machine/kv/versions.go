package kv

import (
	"math"
	"slices"

	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// A table with `versions N` keeps the last values of each row however old they are, under the revision that replaced them, as undo records are.
// They go with their row. Which there are is listed under revision 0: a scan for them would pass over all that were ever deleted.

func versionKey(stored []byte, revision uint64) []byte {
	return retag(rowVersion, undoKey(stored, revision))
}

// keptVersions gives the revisions that replaced the values which are kept of a row, the oldest first.
func keptVersions(r storage.Reader, stored []byte) (revisions []uint64) {
	list, _ := r.Get(versionKey(stored, 0))
	for n, rest, ok := tuple.TakeUint(list); ok; n, rest, ok = tuple.TakeUint(rest) {
		revisions = append(revisions, n)
	}
	return revisions
}

// keepVersion comes before a staged row, or its removal, is written.
func (s *stage) keepVersion(stored []byte, r *command.KVRow) {
	before, was := s.stored(stored)
	if !was || r != nil && !r.Dir && r.Revision != s.state.Revision || decodeRow(before).Dir {
		return
	}
	all, keep := keptVersions(s.tx, stored), 0
	if r != nil && !r.Dir && s.Record.Versions > 1 && !expired(s.tx, decodeRow(before)) {
		all, keep = append(all, s.state.Revision), int(s.Record.Versions)-1
		s.store(versionKey(stored, s.state.Revision), before)
	}
	var list []byte
	for i, revision := range all {
		if i < len(all)-keep {
			s.erase(versionKey(stored, revision))
		} else {
			list = tuple.AppendUint(list, revision)
		}
	}
	if list != nil {
		s.store(versionKey(stored, 0), list)
	} else if all != nil {
		s.erase(versionKey(stored, 0))
	}
}

// VersionAt gives what a row was at a revision that its table's history does not reach, if that value is kept; a directory is as it is now. Else nil.
func VersionAt(r Rows, table uint64, key []byte, at uint64) *command.KVRow {
	row, stored := rowOrExpired(r, table, key), rowKey(table, key)
	if expired(r, row) {
		return nil
	}
	for _, replaced := range keptVersions(r, stored) {
		if replaced > at {
			v, _ := r.Get(versionKey(stored, replaced))
			row = decodeRow(v)
			row.Size = uint64(len(row.Value))
			break
		}
	}
	if row == nil || !row.Dir && row.Revision > at {
		return nil
	}
	return row
}

// Versions gives a revision for each value of a row that can be read, by [At] or [VersionAt], the newest first.
func Versions(r Rows, table uint64, key []byte) (revisions []uint64) {
	t, stored := loadTable(r, table), rowKey(table, key)
	note := func(v []byte) {
		if row := decodeRow(v); len(v) > 0 && !row.Dir {
			revisions = append(revisions, row.Revision)
		}
	}
	if t.HistoryMs > 0 {
		for _, v := range r.Scan(storage.Span{Start: undoKey(stored, t.Oldest+1), End: undoKey(stored, math.MaxUint64), Reverse: true}) {
			if note(v); len(revisions) == maxListedVersions {
				break
			}
		}
	}
	now, _ := r.Get(stored)
	gone := expired(r, decodeRow(now))
	if !gone {
		note(now)
	}
	if t.Versions > 1 && !gone {
		for _, replaced := range keptVersions(r, stored) {
			v, _ := r.Get(versionKey(stored, replaced))
			note(v)
		}
	}
	for i, revision := range revisions {
		if revision < t.Oldest && t.HistoryMs > 0 && (t.Versions <= 1 || VersionAt(r, table, key, revision) == nil) {
			revisions[i] = t.Oldest
		}
	}
	slices.Sort(revisions)
	slices.Reverse(revisions)
	return slices.Compact(revisions)
}

// maxListedVersions bounds those that Versions takes from history: the list is an extended attribute.
const maxListedVersions = 1024
