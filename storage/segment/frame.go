package segment

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"missingos/srv/dc"
)

const (
	// HeaderBytes is what a frame takes beside its payload.
	HeaderBytes = 8
	// MaxPayloadBytes bounds a frame's payload, which is never empty.
	MaxPayloadBytes = dc.MiB + 256*dc.KiB
)

// An ID names a segment: the log that it is a part of, and which part. A name is used once.
type ID struct{ Log, Number uint64 }

const nameFormat = "%d-%d.seg"

// String is the name of the segment's file.
func (id ID) String() string { return fmt.Sprintf(nameFormat, id.Log, id.Number) }

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func (id ID) sum(at uint64, payload []byte) uint32 {
	place := ((id.Log*31+id.Number)<<32 + at) * 0x9e3779b97f4a7c15
	return crc32.Update(uint32(place>>32), castagnoli, payload)
}

// AppendFrame appends to dst the frame that is to stand at byte at of a segment. Its payload is the parts, joined.
func AppendFrame(dst []byte, id ID, at uint64, parts ...[]byte) []byte {
	begin := len(dst)
	dst = append(dst, make([]byte, HeaderBytes)...)
	for _, p := range parts {
		dst = append(dst, p...)
	}
	payload := dst[begin+HeaderBytes:]
	if len(payload) == 0 || len(payload) > MaxPayloadBytes {
		panic(fmt.Sprintf("segment: a frame of %d bytes, want 1 to %d (MaxPayloadBytes)", len(payload), MaxPayloadBytes))
	}
	binary.BigEndian.PutUint32(dst[begin:], uint32(len(payload)))
	binary.BigEndian.PutUint32(dst[begin+4:], id.sum(at, payload))
	return dst
}

// Frames are whole frames whose checksums were right. They must not be changed.
type Frames []byte

// Next gives the payload of the first frame, and the frames after it.
func (f Frames) Next() (payload []byte, rest Frames) {
	end := HeaderBytes + int(binary.BigEndian.Uint32(f))
	return f[HeaderBytes:end:end], f[end:]
}

// A Source has the bytes of segments.
type Source interface {
	// Bytes gives exactly n bytes from byte at on. They stay as they are and must not be changed.
	Bytes(id ID, at, n uint64) ([]byte, error)
}

// Read gives the frames from byte at on of a segment that ends at byte end: those that fit into aboutBytes, and one at least. dc.Corrupt if the
// first is damaged; damage after it is for the read that begins there.
func Read(src Source, id ID, at, end, aboutBytes uint64) (Frames, error) {
	if at >= end {
		return nil, nil
	}
	b, err := src.Bytes(id, at, min(end-at, max(aboutBytes, HeaderBytes)))
	if err != nil {
		return nil, err
	}
	if size := frameBytes(b); size > uint64(len(b)) && size <= end-at {
		if b, err = src.Bytes(id, at, size); err != nil {
			return nil, err
		}
	}
	good := uint64(0)
	for {
		rest := b[good:]
		size := frameBytes(rest)
		if size == 0 || size > uint64(len(rest)) || id.sum(at+good, rest[HeaderBytes:size]) != binary.BigEndian.Uint32(rest[4:]) {
			break
		}
		good += size
	}
	if good == 0 {
		return nil, dc.Errorf(dc.Corrupt, "read segment", id.String(), "the frame at byte %d does not match its checksum", at)
	}
	return b[:good], nil
}

// frameBytes is the size of the frame that b begins with; 0 if that cannot be one.
func frameBytes(b []byte) uint64 {
	if len(b) < HeaderBytes {
		return 0
	}
	n := binary.BigEndian.Uint32(b)
	if n == 0 || n > MaxPayloadBytes {
		return 0
	}
	return HeaderBytes + uint64(n)
}

// Memory is segments without a disk.
type Memory map[ID][]byte

// Bytes implements [Source].
func (m Memory) Bytes(id ID, at, n uint64) ([]byte, error) { return m[id][at : at+n], nil }
