package cut

import (
	"encoding/binary"

	"missingos/srv/dc"
)

// A Row is a row as a shard stores it and as a snapshot carries it.
type Row struct {
	Key []byte
	// Meta is 0 for a plain row, 1 for the head of a value that is stored in chunk rows, 2 for a piece of a segment.
	Meta  byte
	Value []byte
}

// AppendRow appends a row in the layout of a snapshot's frames: the key with its length, Meta, and the value with its
// length. Lengths are unsigned varints.
func AppendRow(b []byte, r Row) []byte {
	b = append(binary.AppendUvarint(b, uint64(len(r.Key))), r.Key...)
	b = append(b, r.Meta)
	return append(binary.AppendUvarint(b, uint64(len(r.Value))), r.Value...)
}

// TakeRow reads the row that b begins with and returns what follows it. The row shares memory with b. The error is
// dc.Corrupt if b does not begin with a whole row.
func TakeRow(b []byte) (r Row, rest []byte, err error) {
	key, rest, ok := takeBytes(b)
	if ok && len(key) > 0 && len(rest) > 0 {
		r = Row{Key: key, Meta: rest[0]}
		if r.Value, rest, ok = takeBytes(rest[1:]); ok {
			return r, rest, nil
		}
	}
	return Row{}, nil, dc.Errorf(dc.Corrupt, "", "", "a row is malformed or cut short")
}

func takeBytes(b []byte) (field, rest []byte, ok bool) {
	size, n := binary.Uvarint(b)
	if n <= 0 || size > uint64(len(b)-n) {
		return nil, nil, false
	}
	end := n + int(size)
	return b[n:end:end], b[end:], true
}
