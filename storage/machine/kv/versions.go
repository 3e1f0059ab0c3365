package kv

import (
	"bytes"
	"math"
	"slices"

	"missingos/storage"
	"missingos/storage/command"
)

// A table with `versions N` keeps the last values of each row however old they are, under the revision that replaced them, as undo records are.
// They go with their row.

// earlier is the span of a row's earlier values of one kind that were replaced after a revision.
func earlier(kind byte, stored []byte, after uint64) storage.Span {
	return storage.Span{Start: retag(kind, undoKey(stored, after+1)), End: retag(kind, undoKey(stored, math.MaxUint64))}
}

// keepVersion comes before a staged row, or its removal, is written.
func (s *stage) keepVersion(stored []byte, r *command.KVRow) {
	before, was := s.stored(stored)
	if !was || r != nil && !r.Dir && r.Revision != s.state.Revision || decodeRow(before).Dir {
		return
	}
	keep := 0
	if r != nil && !r.Dir && s.Record.Versions > 1 {
		keep = int(s.Record.Versions) - 1
		s.store(retag(rowVersion, undoKey(stored, s.state.Revision)), before)
	}
	span := earlier(rowVersion, stored, 0)
	span.KeysOnly = true
	var all [][]byte
	for k := range s.tx.Scan(span) {
		all = append(all, bytes.Clone(k))
	}
	for _, k := range all[:max(0, len(all)-keep)] {
		s.erase(k)
	}
}

// VersionAt gives what a row was at a revision that its table's history does not reach, if that value is kept; a directory is as it is now. Else nil.
func VersionAt(r storage.Reader, table uint64, key []byte, at uint64) *command.KVRow {
	row := Row(r, table, key)
	for _, v := range r.Scan(earlier(rowVersion, rowKey(table, key), at)) {
		row = decodeRow(bytes.Clone(v))
		row.Size = uint64(len(row.Value))
		break
	}
	if row == nil || !row.Dir && row.Revision > at {
		return nil
	}
	return row
}

// Versions gives a revision for each value of a row that can be read, by [At] or [VersionAt], the newest first.
func Versions(r storage.Reader, table uint64, key []byte) (revisions []uint64) {
	t, stored := loadTable(r, table), rowKey(table, key)
	note := func(v []byte) {
		if row := decodeRow(v); len(v) > 0 && !row.Dir {
			revisions = append(revisions, row.Revision)
		}
	}
	if t.HistoryMs > 0 {
		span := earlier(rowUndo, stored, t.Oldest)
		span.Reverse = true
		for _, v := range r.Scan(span) {
			if note(v); len(revisions) == maxListedVersions {
				break
			}
		}
	}
	now, _ := r.Get(stored)
	note(now)
	if t.Versions > 1 {
		for _, v := range r.Scan(earlier(rowVersion, stored, 0)) {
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
