package block

import (
	"bufio"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// The file INDEX has a mark, the salt, the ends of the segments, the entries, and a checksum. Releases before 0.14 read
// and write the same format, but write the entries in any order.
const (
	checkpointName       = "INDEX"
	checkpointTemp       = "INDEX.tmp"
	checkpointMark       = 0x58494344 // "DCIX": entries lack shape.compressed
	checkpointCompressed = 0x32494344 // "DCI2"

	entryBytes      = 32
	plainEntryBytes = 28
	segmentEndBytes = 12
	indexPieceBytes = 4 * dc.MiB // written at once
)

var le = binary.LittleEndian

// segmentEnds says for each segment how far an index has taken it in. What lies beyond must be scanned.
type segmentEnds map[uint32]int64

// An indexFile is the content of INDEX.
type indexFile struct {
	index    *index
	ends     segmentEnds
	sum      uint32
	unsorted bool
}

func appendEntry(b []byte, e entry) []byte {
	b = le.AppendUint32(le.AppendUint32(e.id.Append(b), e.segment), e.page)
	return le.AppendUint32(le.AppendUint32(b, e.bytes), e.compressed)
}

// decode reads entryBytes or plainEntryBytes.
func (e *entry) decode(b []byte) {
	e.id, _ = file.ParseBlockID(b[:file.BlockIDBytes])
	e.segment, e.page, e.bytes = le.Uint32(b[16:]), le.Uint32(b[20:]), le.Uint32(b[24:])
	if len(b) == entryBytes {
		e.compressed = le.Uint32(b[28:])
	}
}

func (ends segmentEnds) appendTo(b []byte) []byte {
	for n, end := range ends {
		b = le.AppendUint64(le.AppendUint32(b, n), uint64(end))
	}
	return b
}

func (ends segmentEnds) decode(b []byte) {
	for b := range slices.Chunk(b, segmentEndBytes) {
		ends[le.Uint32(b)] = int64(le.Uint64(b[4:]))
	}
}

// encodeIndex passes the content of INDEX to write in pieces, and returns its checksum.
func encodeIndex(salt uint64, x *index, ends segmentEnds, write func([]byte) error) (sum uint32, _ error) {
	b := le.AppendUint64(le.AppendUint32(nil, checkpointCompressed), salt)
	b = ends.appendTo(le.AppendUint32(b, uint32(len(ends))))
	b = le.AppendUint64(b, uint64(x.count))
	for e := range x.all() {
		if b = appendEntry(b, e); len(b) >= indexPieceBytes {
			if err := write(b); err != nil {
				return 0, err
			}
			sum, b = crc32.Update(sum, castagnoli, b), b[:0]
		}
	}
	sum = crc32.Update(sum, castagnoli, b)
	return sum, write(le.AppendUint32(b, sum))
}

func decodeIndex(salt uint64, from io.Reader) (indexFile, error) {
	r := summingReader{r: bufio.NewReaderSize(from, 256*dc.KiB)}
	mark, size := le.Uint32(r.next(4)), entryBytes
	if mark == checkpointMark {
		size = plainEntryBytes
	}
	if mark != checkpointMark && mark != checkpointCompressed || le.Uint64(r.next(8)) != salt {
		return indexFile{}, errors.Join(r.err, errors.New("it is no index of this store"))
	}
	f := indexFile{index: &index{}, ends: segmentEnds{}}
	for n := le.Uint32(r.next(4)); n > 0 && r.err == nil; n-- {
		f.ends.decode(r.next(segmentEndBytes))
	}
	var last *entry
	for n := le.Uint64(r.next(8)); n > 0 && r.err == nil; n -= min(n, leafEntries) {
		entries := make([]entry, min(n, leafEntries))
		b := r.next(size * len(entries))
		for i := range entries {
			e := &entries[i]
			e.decode(b[i*size:][:size])
			f.unsorted, last = f.unsorted || last != nil && !before(last.id, e.id), e
		}
		f.index.appendLeaf(entries)
	}
	f.sum = r.sum
	if le.Uint32(r.next(4)) != f.sum || r.err != nil {
		return indexFile{}, errors.Join(r.err, errSums)
	}
	if f.unsorted {
		f.index = sortIndex(f.index)
	}
	return f, nil
}

func sortIndex(x *index) *index {
	all := slices.AppendSeq(make([]entry, 0, x.count), x.all())
	slices.SortFunc(all, func(a, b entry) int {
		if before(a.id, b.id) {
			return -1
		}
		if a.id == b.id {
			return 0
		}
		return 1
	})
	sorted := &index{}
	for _, f := range x.leaves {
		all = all[copy(f.entries, all):]
		sorted.appendLeaf(f.entries)
	}
	return sorted
}

// A summingReader keeps the checksum of what it has read, and its first error.
type summingReader struct {
	r   io.Reader
	buf [leafEntries * entryBytes]byte
	sum uint32
	err error
}

// next returns n bytes, which are valid until the next call, and arbitrary after an error.
func (r *summingReader) next(n int) []byte {
	b := r.buf[:n]
	if r.err == nil {
		_, r.err = io.ReadFull(r.r, b)
		r.sum = crc32.Update(r.sum, castagnoli, b)
	}
	return b
}
