package storage

import "bytes"

// MachineKey tells which row of the state machine a row of a snapshot belongs to: itself, or the row of whose value it
// is a chunk. It is false for the shard's own rows, and for segments.
func MachineKey(key []byte) (_ []byte, ok bool) {
	const numberBytes = 4
	if rest, chunk := bytes.CutPrefix(key, []byte(chunkPrefix)); chunk && len(rest) > numberBytes {
		return rest[:len(rest)-numberBytes], true
	}
	return key, len(key) > 0 && key[0] != '!'
}

// SegmentLog tells which log a row of a snapshot belongs to, if it is the length of a segment or a piece of one.
func SegmentLog(key []byte) (log uint64, ok bool) {
	id, _, ok := parseSegmentKey(key)
	return id.Log, ok
}

// PastSegments tells whether a key of a snapshot comes after those of all segments.
func PastSegments(key []byte) bool {
	return string(key[:min(len(key), len(segmentPrefix))]) > segmentPrefix
}
