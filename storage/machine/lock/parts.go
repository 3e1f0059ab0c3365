package lock

import (
	"slices"

	"missingos/storage"
)

// A revision that changes large keys may not fit a row. Its row of history is then a byte two and its number, and its
// bytes are in the rows x<revision><index>.
const (
	partedMark = 2
	rowPart    = 'x'
)

// splitRow returns what to store for a row of history, having stored its parts if it needs any.
func (s *stage) splitRow(rev uint64, row []byte) []byte {
	if len(row) <= storage.MaxRowValueBytes {
		return row
	}
	var index byte
	for part := range slices.Chunk(row, storage.MaxRowValueBytes) {
		s.tx.Set(append(numberKey(rowPart, rev), index), part)
		index++
	}
	return numberKey(partedMark, rev)
}

// joinRow is the inverse of splitRow. It tells found the key of each part.
func joinRow(r storage.Reader, stored []byte, found func(key []byte)) (row []byte) {
	if len(stored) == 0 || stored[0] != partedMark {
		return stored
	}
	for index := byte(0); ; index++ {
		key := append(numberKey(rowPart, number(stored[1:])), index)
		part, ok := r.Get(key)
		if !ok {
			return row
		}
		found(key)
		row = append(row, part...)
	}
}
