package shuffle

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"hash/maphash"
	"io"
	"slices"
)

var newline = []byte{'\n'}

// A Sorter is an external sort. It counts equal lines in a hash table, so it compares and stores only distinct ones.
// When the table is full, it becomes a run in the directory of os.TempDir.
type Sorter struct {
	text    []byte // the distinct lines
	entries []entry
	slots   []slot // open addressing; at most half are in use
	seed    maphash.Seed
	spill   spill
}

type entry struct {
	prefix        uint64 // the first bytes of the key, which decide most comparisons
	count         int64
	offset        uint32 // in text
	size, keySize uint16
}

type slot struct {
	hash  uint32
	entry uint32 // from 1; 0 if the slot is free
}

// NewSorter returns a sorter whose table takes up to about memoryBytes. A merge takes up to 8 MiB more.
func NewSorter(memoryBytes int64) *Sorter {
	const perEntry = 64 // an entry, its slots, and their copy while they grow
	half := min(memoryBytes, 1<<30) / 2
	return &Sorter{
		text: make([]byte, 0, max(half, headBytes)), entries: make([]entry, 0, max(1, half/perEntry)),
		slots: make([]slot, 1024), seed: maphash.MakeSeed(),
	}
}

// Add takes all lines of r. The last one need not end with a newline.
func (s *Sorter) Add(r io.Reader) error {
	in := bufio.NewReaderSize(r, headBytes)
	for {
		line, err := in.ReadSlice('\n')
		switch {
		case err == nil:
			err = s.count(line[:len(line)-1])
		case errors.Is(err, bufio.ErrBufferFull) || err == io.EOF && len(line) == headBytes:
			err = s.spill.addLong(line, in)
		case err == io.EOF && len(line) > 0:
			return s.count(line)
		case err == io.EOF:
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func (s *Sorter) count(line []byte) error {
	hash, mask := uint32(maphash.Bytes(s.seed, line)), uint32(len(s.slots)-1)
	for at := hash & mask; s.slots[at].entry != 0; at = (at + 1) & mask {
		if found := s.slots[at]; found.hash == hash {
			if e := &s.entries[found.entry-1]; bytes.Equal(s.line(e), line) {
				e.count++
				return nil
			}
		}
	}
	return s.insert(line, hash)
}

func (s *Sorter) line(e *entry) []byte { return s.text[e.offset:][:e.size] }

func (s *Sorter) insert(line []byte, hash uint32) error {
	if len(s.entries) == cap(s.entries) || len(s.text)+len(line) > cap(s.text) {
		if err := s.spill.add(s.drain); err != nil {
			return err
		}
	}
	if old := s.slots; 2*len(s.entries) == len(old) {
		s.slots = make([]slot, 2*len(old))
		for _, x := range old {
			if x.entry != 0 {
				s.place(x)
			}
		}
	}
	var prefix [8]byte
	key := line[:keyLength(line)]
	copy(prefix[:], key)
	s.entries = append(s.entries, entry{
		prefix: binary.BigEndian.Uint64(prefix[:]), count: 1,
		offset: uint32(len(s.text)), size: uint16(len(line)), keySize: uint16(len(key)),
	})
	s.text = append(s.text, line...)
	s.place(slot{hash, uint32(len(s.entries))})
	return nil
}

func (s *Sorter) place(x slot) {
	mask := uint32(len(s.slots) - 1)
	at := x.hash & mask
	for s.slots[at].entry != 0 {
		at = (at + 1) & mask
	}
	s.slots[at] = x
}

func keyLength(line []byte) int {
	if tab := bytes.IndexByte(line, '\t'); tab >= 0 {
		return tab
	}
	return len(line)
}

// drain emits the table in order, and empties it.
func (s *Sorter) drain(emit emitter) error {
	slices.SortFunc(s.entries, func(a, b entry) int {
		if a.prefix != b.prefix {
			return cmp.Compare(a.prefix, b.prefix)
		}
		return compareLines(s.line(&a), s.line(&b), int64(a.keySize), int64(b.keySize))
	})
	var r record
	for _, e := range s.entries {
		r.count, r.size, r.keySize, r.head = e.count, int64(e.size), int64(e.keySize), s.line(&e)
		if err := emit(&r); err != nil {
			return err
		}
	}
	s.text, s.entries = s.text[:0], s.entries[:0]
	clear(s.slots)
	return nil
}

func (s *Sorter) sorted(emit emitter) error {
	if len(s.spill.runs) == 0 {
		return s.drain(emit)
	}
	if err := s.spill.add(s.drain); err != nil {
		return err
	}
	return s.spill.merge(emit)
}

// WriteLines writes the sorted lines. Only Close may follow.
func (s *Sorter) WriteLines(w io.Writer) error { return writeLines(w, s.sorted) }

// WriteFile writes the lines as a shuffle file. Only Close may follow.
func (s *Sorter) WriteFile(w io.Writer) error { return writeFile(w, s.sorted) }

// Close frees the temporary file.
func (s *Sorter) Close() { s.spill.file.Close() }
