package blockcache

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A block's file begins with a table of the ranges that it has. Byte n of the block is at tableBytes + n.
const (
	tableBytes = 4096
	rangeBytes = 12
	maxRanges  = tableBytes / rangeBytes
	lastFlag   = 1 << 31 // in the stored end of a range
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A storedRange is the bytes [from, to) of a block, which lie in one unit of file.ChecksumBytes. Ranges may overlap.
type storedRange struct {
	from, to int64
	last     bool // the block ends with it
	sum      uint32
}

func (r storedRange) appendBounds(b []byte) []byte {
	to := uint32(r.to)
	if r.last {
		to |= lastFlag
	}
	return binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(b, uint32(r.from)), to)
}

// parseTable leaves out impossible ranges. Other damage is found by the checksums.
func parseTable(table []byte) (all []storedRange) {
	for ; len(table) >= rangeBytes; table = table[rangeBytes:] {
		to := binary.LittleEndian.Uint32(table[4:])
		r := storedRange{
			from: int64(binary.LittleEndian.Uint32(table)), to: int64(to &^ lastFlag), last: to&lastFlag != 0,
			sum: binary.LittleEndian.Uint32(table[8:]),
		}
		if r.from < r.to && r.to <= min(unitEnd(r.from), dc.MaxBlockBytes) {
			all = append(all, r)
		}
	}
	return all
}

func unitEnd(off int64) int64 { return off - off%file.ChecksumBytes + file.ChecksumBytes }

// A blockFile is the open file of one block.
type blockFile struct {
	io.ReaderAt
	io.WriterAt
	seed uint32 // of the checksums
}

// seedOf makes a file worthless under another name, or in another cluster.
func seedOf(cluster string, id file.BlockID) uint32 {
	return crc32.Checksum(id.Append([]byte(cluster)), castagnoli)
}

func (f blockFile) checksum(r storedRange, data []byte) uint32 {
	return crc32.Update(crc32.Update(f.seed, castagnoli, r.appendBounds(nil)), castagnoli, data)
}

func (f blockFile) ranges() []storedRange {
	var table [tableBytes]byte
	n, _ := f.ReadAt(table[:], 0) // a table that cannot be read is empty
	return parseTable(table[:n])
}

var errDamaged = errors.New("a checksum does not match")

// read fills dst from off on, or up to the end of the block. It returns 0 unless the file has all of that.
func (f blockFile) read(off int64, dst []byte) (int, error) {
	end := off + int64(len(dst))
	needed := cover(f.ranges(), off, end)
	if len(needed) == 0 {
		return 0, nil
	}
	from, to := off, needed[len(needed)-1].to
	for _, r := range needed {
		from = min(from, r.from)
	}
	data, fits := dst, from == off && to <= end
	if !fits {
		data = make([]byte, to-from)
	}
	if _, err := f.ReadAt(data[:to-from], tableBytes+from); err != nil {
		return 0, err
	}
	for _, r := range needed {
		if f.checksum(r, data[r.from-from:r.to-from]) != r.sum {
			return 0, errDamaged
		}
	}
	if !fits {
		copy(dst, data[off-from:])
	}
	return int(min(to, end) - off), nil
}

// cover chooses ranges that have [off, end) between them, or nil. It prefers later ones, which may replace damaged
// ones.
func cover(all []storedRange, off, end int64) (chosen []storedRange) {
	slices.Reverse(all)
	for off < end {
		i := slices.IndexFunc(all, func(r storedRange) bool { return r.from <= off && off < r.to })
		if i < 0 {
			return nil
		}
		chosen, off = append(chosen, all[i]), all[i].to
		if all[i].last {
			break
		}
	}
	return chosen
}

// write adds data, which lies at off in the block. If the table is full, the oldest ranges are forgotten.
func (f blockFile) write(off int64, data []byte, last bool) error {
	end := off + int64(len(data))
	all := slices.DeleteFunc(f.ranges(), func(r storedRange) bool { return off <= r.from && r.to <= end })
	for from := off; from < end; from = unitEnd(from) {
		r := storedRange{from: from, to: min(unitEnd(from), end)}
		r.last = last && r.to == end
		r.sum = f.checksum(r, data[from-off:r.to-off])
		all = append(all, r)
	}
	table := make([]byte, 0, tableBytes)
	for _, r := range all[max(0, len(all)-maxRanges):] {
		table = binary.LittleEndian.AppendUint32(r.appendBounds(table), r.sum)
	}
	if _, err := f.WriteAt(data, tableBytes+off); err != nil {
		return err
	}
	_, err := f.WriteAt(table[:tableBytes], 0)
	return err
}
