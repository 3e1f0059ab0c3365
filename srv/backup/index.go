package backup

import (
	"context"
	"encoding/binary"

	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A location is a row of the block index. Its key is the block's id. Its value has the size, the offset and the length
// (4 bytes each, big endian), and then the pack's name. The index is never encrypted.
type location struct {
	id   file.BlockID
	size int
	frameLocation
}

type frameLocation struct {
	pack   string
	offset int64
	length int
}

const locationFixedBytes = 12

func (l location) row() cut.Row {
	value := make([]byte, 0, locationFixedBytes+len(l.pack))
	value = binary.BigEndian.AppendUint32(value, uint32(l.size))
	value = binary.BigEndian.AppendUint32(value, uint32(l.offset))
	value = binary.BigEndian.AppendUint32(value, uint32(l.length))
	return cut.Row{Key: l.id.Bytes(), Value: append(value, l.pack...)}
}

// parseLocation reads a row of the index. previous saves checking and copying the same name again.
func parseLocation(row cut.Row, previous location) (l location, ok bool) {
	id, err := file.ParseBlockID(row.Key)
	if err != nil || len(row.Value) <= locationFixedBytes {
		return l, false
	}
	size, length := binary.BigEndian.Uint32(row.Value), binary.BigEndian.Uint32(row.Value[8:])
	offset := binary.BigEndian.Uint32(row.Value[4:])
	l = location{id, int(size), frameLocation{previous.pack, int64(offset), int(length)}}
	if name := row.Value[locationFixedBytes:]; string(name) != l.pack {
		if l.pack = string(name); !objectPattern.MatchString(l.pack) {
			return l, false
		}
	}
	return l, size <= dc.MaxBlockBytes && length <= frameHeaderBytes+maxPayloadBytes
}

func (r *Repository) indexKey() []byte { return r.deriveKey(nil) }

// scanIndex calls fn for each block of an index, in the order of their ids.
func (r *Repository) scanIndex(ctx context.Context, index Rows, fn func(location) error) error {
	var last location
	return r.scan(ctx, index, r.indexKey(), func(e *entry) error {
		l, ok := parseLocation(e.row, last)
		if !ok || last.pack != "" && l.id.Compare(last.id) <= 0 {
			return r.inconsistent(index)
		}
		last = l
		return fn(l)
	})
}
