// Package idset stores a set of ids in rows, with one bit for each. It suits ids that a counter hands out, such as those
// of dropped tables and topics, which must be refused for ever: a row for each would grow with a cluster's history.
package idset

import (
	"iter"
	"slices"

	"missingos/storage"
	"missingos/storage/tuple"
)

// rowIDs is how many ids one row covers. It is part of the stored format.
const rowIDs = 4096

// Key returns the key of the row that covers an id. Its value is a bitmap without zeros at its end.
func Key(prefix []byte, id uint64) []byte { return tuple.AppendUint(slices.Clip(prefix), id/rowIDs) }

// Has tells whether an id is in the set.
func Has(rd storage.Reader, prefix []byte, id uint64) bool {
	bits, _ := rd.Get(Key(prefix, id))
	at := int(id % rowIDs / 8)
	return at < len(bits) && bits[at]&(1<<(id%8)) != 0
}

// Add adds an id to the set.
func Add(tx storage.Tx, prefix []byte, id uint64) {
	key, at := Key(prefix, id), int(id%rowIDs/8)
	old, _ := tx.Get(key)
	bits := make([]byte, max(len(old), at+1))
	copy(bits, old)
	bits[at] |= 1 << (id % 8)
	tx.Set(key, bits)
}

// All yields the ids of the set in order.
func All(rd storage.Reader, prefix []byte) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for key, bits := range rd.Scan(storage.Span{Start: Key(prefix, 0), End: tuple.PrefixEnd(prefix)}) {
			row, _, _ := tuple.TakeUint(key[len(prefix):])
			for i := range uint64(len(bits)) * 8 {
				if bits[i/8]&(1<<(i%8)) != 0 && !yield(row*rowIDs+i) {
					return
				}
			}
		}
	}
}
