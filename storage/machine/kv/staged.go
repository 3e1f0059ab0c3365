package kv

import (
	"bytes"
	"slices"

	"missingos/storage/command"
)

// A stagedRow is a row that a command has changed; nil is its removal.
type stagedRow struct {
	stored []byte
	row    *command.KVRow
	old    *command.KVRow // what is stored, if the table has indexes
}

// bytes is about what the row takes in a pack.
func (r stagedRow) bytes() int { return len(r.stored) - tableBytes + len(r.row.Value) }

// stagedRows are those of a command, in the order of their first change. Mostly that is the order of their keys, and no map is needed.
type stagedRows struct {
	all    []stagedRow
	places map[string]int // nil while all is sorted

	oldBytes int // of the values in stagedRow.old
}

// find gives nil for a row that is not staged.
func (s *stagedRows) find(stored []byte) *stagedRow {
	i, ok := 0, false
	if s.places != nil {
		i, ok = s.places[string(stored)]
	} else if !s.before(stored) {
		i, ok = slices.BinarySearchFunc(s.all, stored, func(r stagedRow, k []byte) int { return bytes.Compare(r.stored, k) })
	}
	if !ok {
		return nil
	}
	return &s.all[i]
}

// before tells whether the last row's key is less than a key.
func (s *stagedRows) before(stored []byte) bool {
	return len(s.all) == 0 || bytes.Compare(s.all[len(s.all)-1].stored, stored) < 0
}

// put stages a row in place of old, and gives the one that was staged for its key.
func (s *stagedRows) put(stored []byte, old, r *command.KVRow) (was *command.KVRow) {
	if staged := s.find(stored); staged != nil {
		was, staged.row = staged.row, r
		return was
	}
	if s.places == nil && !s.before(stored) {
		s.places = make(map[string]int, cap(s.all))
		for i, staged := range s.all {
			s.places[string(staged.stored)] = i
		}
	}
	if s.places != nil {
		s.places[string(stored)] = len(s.all)
	}
	s.all = append(s.all, stagedRow{stored, r, old})
	s.oldBytes += len(old.GetValue())
	return nil
}
