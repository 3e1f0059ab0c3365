package backup

import (
	"encoding/binary"
	"slices"

	"github.com/cespare/xxhash/v2"

	"missingos/srv/cut"
)

// A kv group keeps the rows of a bulk load in packs of 2 KiB, and takes a row out of its pack when it changes
// (storage/machine/kv/pack.go). Stored whole, one changed row would cost twenty. So a pack is stored as pieces: its
// header and each of its rows. The last piece has the pack's key and Meta. A reader only concatenates them, so a wrong
// idea of a pack's layout here would cost space and nothing else.
const (
	packKeyPrefix = 'p'
	metaPiece     = 0x80 // the value goes on in the next row; storage has no such Meta
)

func isPack(row cut.Row) bool { return row.Meta == 0 && row.Key[0] == packKeyPrefix }

// splitPack calls fn with the pieces of a row of a kv group, or with the row if it is no pack.
func splitPack(row cut.Row, fn func(cut.Row) error) error {
	if !isPack(row) {
		return fn(row)
	}
	// Equal pieces of different packs need different fingerprints, or the differ would take one for the other.
	key := binary.BigEndian.AppendUint64(nil, xxhash.Sum64(row.Key))
	for rest := skipField(row.Value); len(rest) > 0; rest = skipPackedRow(rest) {
		if err := fn(cut.Row{Key: key, Meta: metaPiece, Value: row.Value[:len(row.Value)-len(rest)]}); err != nil {
			return err
		}
		row.Value = rest
	}
	return fn(row)
}

// skipPackedRow returns what follows a number and two fields, or nil.
func skipPackedRow(b []byte) []byte {
	if _, n := binary.Uvarint(b); n > 0 {
		return skipField(skipField(b[n:]))
	}
	return nil
}

// skipField returns what follows a length and that many bytes, or nil.
func skipField(b []byte) []byte {
	if size, n := binary.Uvarint(b); n > 0 && size <= uint64(len(b)-n) {
		return b[n+int(size):]
	}
	return nil
}

// joinPieces returns a function that takes stored rows and calls fn with whole ones.
func joinPieces(fn func(cut.Row) error) func(cut.Row) error {
	var begun []byte
	return func(row cut.Row) error {
		if row.Meta == metaPiece {
			begun = append(begun, row.Value...)
			return nil
		}
		if len(begun) > 0 {
			row.Value, begun = slices.Concat(begun, row.Value), begun[:0]
		}
		return fn(row)
	}
}
