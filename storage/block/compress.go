package block

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"sync"

	"github.com/klauspost/compress/s2"

	"missingos/srv/dc"
)

const (
	leastGain  = 8 // a record is compressed if that saves one part in so many of its room
	probes     = 8
	probeBytes = 8 * dc.KiB
)

var errUnit = errors.New("a compressed unit cannot be decoded")

// scratch has buffers for what is needed during one call: up to a block, which the collector would be busy with.
var scratch = sync.Pool{New: func() any { return new([]byte) }}

// Borrow gives a buffer of n bytes, with whatever was in it, until [GiveBack].
func Borrow(n int) *[]byte {
	b := scratch.Get().(*[]byte)
	*b = slices.Grow((*b)[:0], n)[:n]
	return b
}

// GiveBack ends the use of what [Borrow] gave.
func GiveBack(b *[]byte) { scratch.Put(b) }

// promising tells by a few samples, spread over data, whether to try all of it. They compress worse than whole units, so half the gain will do.
func promising(data []byte) bool {
	if len(data) <= probes*probeBytes {
		return true
	}
	buf := Borrow(s2.MaxEncodedLen(probeBytes))
	defer GiveBack(buf)
	saved := 0
	for i := range probes {
		at := (len(data) - probeBytes) / (probes - 1) * i
		//lint:ignore SA1019 S2 is part of the format
		saved += max(0, probeBytes-len(s2.Encode(*buf, data[at:at+probeBytes])))
	}
	return saved >= probes*probeBytes/(2*leastGain)
}

// CompressedBytes tells how long data would be in a store that compresses.
func CompressedBytes(data []byte) int {
	if !promising(data) {
		return len(data)
	}
	buf := Borrow(compressRoom(len(data)))
	defer GiveBack(buf)
	if small, table := compress(data, *buf); table != nil {
		return len(small)
	}
	return len(data)
}

// compressRoom is how long a buffer compress needs.
func compressRoom(bytes int) int { return bytes + s2.MaxEncodedLen(min(bytes, unitBytes)) }

// compress encodes each unit of data by itself into buf, so that a read decodes only what it needs, and gives the table of where they end. A unit that
// would not shrink stays as it is, which its length tells. The table is nil if it does not pay.
func compress(data, buf []byte) (out, table []byte) {
	back := Borrow(unitBytes)
	defer GiveBack(back)
	end := 0
	for unit := range slices.Chunk(data, unitBytes) {
		//lint:ignore SA1019 S2 is part of the format
		small := s2.Encode(buf[end:], unit)
		// Every replica would make the same mistake, and only a reader find out: so what is stored has been decoded once.
		if got := (*back)[:len(unit)]; len(small) >= len(unit) || expand(got, small) != nil || !bytes.Equal(got, unit) {
			small = unit
		}
		end += copy(buf[end:], small)
		table = binary.LittleEndian.AppendUint32(table, uint32(end))
	}
	plain := shape{bytes: uint32(len(data))}.room()
	if (shape{uint32(len(data)), uint32(end)}).room() > plain-plain/leastGain {
		return nil, nil
	}
	return buf[:end], table
}

// expand fills dst, which is as long as the unit, from what is stored of it.
func expand(dst, stored []byte) error {
	if len(stored) == len(dst) {
		copy(dst, stored)
		return nil
	}
	if n, err := s2.DecodedLen(stored); err != nil || n != len(dst) {
		return errUnit
	}
	if _, err := s2.Decode(dst[:len(dst):len(dst)], stored); err != nil {
		return errUnit
	}
	return nil
}

// start is where a unit of a compressed record begins in its data, or the last has ended.
func (h *header) start(unit int64) int64 {
	if unit == 0 {
		return 0
	}
	return int64(binary.LittleEndian.Uint32(h.table[endBytes*(unit-1):]))
}

// readUnits fills dst with whole units of a record's block from off on, and verifies nothing.
func (seg *segment) readUnits(h *header, off int64, dst []byte) error {
	if h.compressed == 0 {
		_, err := seg.f.ReadAt(dst, h.offset+h.dataOffset()+off)
		return err
	}
	unit := off / unitBytes
	from := h.start(unit)
	stored := Borrow(int(h.start(unitsOf(off+int64(len(dst)))) - from))
	defer GiveBack(stored)
	if _, err := seg.f.ReadAt(*stored, h.offset+h.dataOffset()+from); err != nil {
		return err
	}
	for part := range slices.Chunk(dst, unitBytes) {
		if err := expand(part, (*stored)[h.start(unit)-from:h.start(unit+1)-from]); err != nil {
			return err
		}
		unit++
	}
	return nil
}
