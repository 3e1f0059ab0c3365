package file

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
)

// Sums are the checksums of a part of a block: a CRC32C, little-endian, for each piece of it between two multiples of [ChecksumBytes]. The block's
// writer makes them; they travel with it, are stored with it, and go to its readers.
type Sums []byte

// SumBytes is the length of one checksum.
const SumBytes = 4

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Sum gives the checksums of data, which lies at off in its block.
func Sum(off int64, data []byte) Sums {
	sums := make(Sums, 0, SumBytes*(len(data)/ChecksumBytes+2))
	for room := ChecksumBytes - int(off%ChecksumBytes); len(data) > 0; room = ChecksumBytes {
		n := min(room, len(data))
		sums = binary.LittleEndian.AppendUint32(sums, crc32.Checksum(data[:n], castagnoli))
		data = data[n:]
	}
	return sums
}

// Match tells whether these are the checksums of data, which lies at off in its block.
func (s Sums) Match(off int64, data []byte) bool { return bytes.Equal(s, Sum(off, data)) }
