package block

import (
	"encoding/binary"
	"hash/crc32"

	"missingos/srv/dc/file"
)

const (
	align       = 4096
	headerBytes = 72
	magicLive   = 0x31424344 // "DCB1"
	magicDead   = 0x58424344 // "DCBX": deleted; the length still tells where the next record starts
	unitBytes   = file.ChecksumBytes
	endBytes    = 4 // of an entry in the table of a compressed record
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A shape is all that the layout of a record depends on: the header, a checksum for each unit of the block, if it is compressed a table of
// where each unit ends in the data, and the data.
type shape struct {
	bytes      uint32 // of the block
	compressed uint32 // bytes of its data if that is compressed, else 0
}

func unitsOf(bytes int64) int64 { return (bytes + unitBytes - 1) / unitBytes }

func (s shape) tableOffset() int64 { return headerBytes + file.SumBytes*unitsOf(int64(s.bytes)) }

func (s shape) dataOffset() int64 {
	if s.compressed == 0 {
		return s.tableOffset()
	}
	return s.tableOffset() + endBytes*unitsOf(int64(s.bytes))
}

func (s shape) dataBytes() int64 {
	if s.compressed == 0 {
		return int64(s.bytes)
	}
	return int64(s.compressed)
}

// room is what the record takes of its segment.
func (s shape) room() int64 { return (s.dataOffset() + s.dataBytes() + align - 1) / align * align }

// A header describes one record. salt, segment and offset tie it to its place, so that data that looks like a header is none.
type header struct {
	shape
	magic   uint32
	salt    uint64
	segment uint32
	offset  int64
	id      file.BlockID
	ino     uint64
	stampMS int64
	sums    file.Sums // of the block as it was written, not as it is stored
	table   []byte
}

func (h *header) place() place { return place{h.segment, uint32(h.offset / align), h.shape} }

// encode gives all that comes before the data.
func (h *header) encode() []byte {
	b := make([]byte, h.dataOffset())
	binary.LittleEndian.PutUint32(b, h.magic)
	binary.LittleEndian.PutUint64(b[8:], h.salt)
	binary.LittleEndian.PutUint32(b[16:], h.segment)
	binary.LittleEndian.PutUint32(b[20:], h.bytes)
	binary.LittleEndian.PutUint64(b[24:], uint64(h.offset))
	h.id.Append(b[32:32])
	binary.LittleEndian.PutUint64(b[48:], h.ino)
	binary.LittleEndian.PutUint64(b[56:], uint64(h.stampMS))
	binary.LittleEndian.PutUint32(b[64:], h.compressed)
	copy(b[headerBytes:], h.sums)
	copy(b[h.tableOffset():], h.table)
	binary.LittleEndian.PutUint32(b[68:], headerSum(b))
	return b
}

// headerSum covers the header after the magic (which changes when the block is deleted), the checksums of the data and the table.
func headerSum(b []byte) uint32 {
	return crc32.Update(crc32.Checksum(b[4:68], castagnoli), castagnoli, b[headerBytes:])
}

// decodeHeader reads what encode wrote from the beginning of b, of which h keeps parts.
// ok is false for anything that is not the header of a record at that place of that segment.
func decodeHeader(b []byte, salt uint64, segment uint32, offset int64) (h header, ok bool) {
	if len(b) < headerBytes {
		return h, false
	}
	h = header{
		magic: binary.LittleEndian.Uint32(b), salt: binary.LittleEndian.Uint64(b[8:]), segment: binary.LittleEndian.Uint32(b[16:]),
		shape: shape{binary.LittleEndian.Uint32(b[20:]), binary.LittleEndian.Uint32(b[64:])}, offset: int64(binary.LittleEndian.Uint64(b[24:])),
		ino: binary.LittleEndian.Uint64(b[48:]), stampMS: int64(binary.LittleEndian.Uint64(b[56:])),
	}
	if h.magic != magicLive && h.magic != magicDead || h.salt != salt || h.segment != segment || h.offset != offset {
		return h, false
	}
	if h.bytes == 0 || h.bytes > maxBlock || h.compressed >= h.bytes || int64(len(b)) < h.dataOffset() {
		return h, false
	}
	h.id, _ = file.ParseBlockID(b[32:48])
	h.sums, h.table = b[headerBytes:h.tableOffset()], b[h.tableOffset():h.dataOffset()]
	return h, headerSum(b[:h.dataOffset()]) == binary.LittleEndian.Uint32(b[68:])
}

// sumsOf gives the checksums of the units that hold n bytes from off on, where a unit begins.
func (h *header) sumsOf(off int64, n int) file.Sums {
	return h.sums[file.SumBytes*(off/unitBytes) : file.SumBytes*unitsOf(off+int64(n))]
}
