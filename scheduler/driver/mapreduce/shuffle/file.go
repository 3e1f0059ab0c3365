package shuffle

import (
	"bufio"
	"encoding/binary"
	"io"
	"slices"
)

// A shuffle file is a run, the marks of its index, the size of the run in 8 bytes, and magic. A mark is its offset and
// weight in 8 bytes each, the length of its key in one byte, and the key. Numbers are little-endian.
const (
	magic        = "dcshuf1\n"
	trailerBytes = 8 + len(magic)
	markBytes    = 17 // without the key
	maxMarks     = 1024
	maxMarkKey   = 255
)

// A mark is an entry of the index.
type mark struct {
	key    string // the shortKey of a record
	offset int64  // of that record
	weight int64  // the bytes of the lines from there to the next mark
}

// shortKey is the part of the key that decides which reducer gets the record.
func (r *record) shortKey() []byte { return r.head[:min(r.keySize, maxMarkKey)] }

// An indexer sets marks at even distances without knowing the total: when it has too many, it doubles the distance.
type indexer struct {
	marks    []mark
	distance int64
}

func (x *indexer) add(r *record, offset int64) {
	for len(x.marks) == maxMarks {
		x.distance = max(1, 2*x.distance)
		kept := x.marks[:1]
		for _, m := range x.marks[1:] {
			if last := &kept[len(kept)-1]; last.weight < x.distance {
				last.weight += m.weight
			} else {
				kept = append(kept, m)
			}
		}
		x.marks = kept
	}
	if len(x.marks) == 0 || x.marks[len(x.marks)-1].weight >= x.distance {
		x.marks = append(x.marks, mark{key: string(r.shortKey()), offset: offset})
	}
	x.marks[len(x.marks)-1].weight += r.count * (r.size + 1)
}

func writeFile(to io.Writer, source func(emitter) error) error {
	w, index := runWriter{Writer: bufio.NewWriterSize(to, bufferBytes)}, indexer{}
	if err := source(func(r *record) error {
		index.add(r, w.offset)
		return w.put(r)
	}); err != nil {
		return err
	}
	var end []byte
	for _, m := range index.marks {
		end = binary.LittleEndian.AppendUint64(end, uint64(m.offset))
		end = binary.LittleEndian.AppendUint64(end, uint64(m.weight))
		end = append(append(end, byte(len(m.key))), m.key...)
	}
	_, _ = w.Write(append(binary.LittleEndian.AppendUint64(end, uint64(w.offset)), magic...))
	return w.Flush()
}

// An index is that of an open shuffle file.
type index struct {
	all   run
	marks []mark
}

func readIndex(f io.ReaderAt, size int64) (*index, error) {
	var trailer [trailerBytes]byte
	if size -= int64(trailerBytes); size < 0 {
		return nil, errDamaged
	}
	if _, err := f.ReadAt(trailer[:], size); err != nil {
		return nil, err
	}
	end := int64(binary.LittleEndian.Uint64(trailer[:]))
	if string(trailer[8:]) != magic || end < 0 || end > size || size-end > maxMarks*(markBytes+maxMarkKey) {
		return nil, errDamaged
	}
	text := make([]byte, size-end)
	if _, err := f.ReadAt(text, end); err != nil {
		return nil, err
	}
	x := &index{all: run{f, 0, end}}
	for last := (mark{}); len(text) > 0; {
		if len(text) < markBytes || len(text) < markBytes+int(text[markBytes-1]) {
			return nil, errDamaged
		}
		m := mark{
			offset: int64(binary.LittleEndian.Uint64(text)), weight: int64(binary.LittleEndian.Uint64(text[8:])),
			key: string(text[markBytes:][:text[markBytes-1]]),
		}
		if m.offset < last.offset || m.offset > end || m.key < last.key {
			return nil, errDamaged
		}
		x.marks, text, last = append(x.marks, m), text[markBytes+len(m.key):], m
	}
	return x, nil
}

// cover returns the part of the file that has all records of a range, and a few more at both ends.
func (x *index) cover(keys keyRange) run {
	r := x.all
	for _, m := range slices.Backward(x.marks) {
		if m.key >= keys.to {
			r.end = m.offset
		} else if m.key < keys.from {
			r.start = m.offset
			break
		}
	}
	return r
}
