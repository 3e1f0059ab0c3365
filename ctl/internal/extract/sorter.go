package extract

import (
	"bufio"
	"container/heap"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"slices"
)

const (
	// runPieces is how many pieces a sorter keeps in memory, which is 16 MiB.
	runPieces = 1 << 18
	// runBufferBytes is the memory for reading each run back: 64 MiB for a billion pieces.
	runBufferBytes = 16 << 10
)

// A sorter sorts more pieces than fit in memory. It writes sorted runs to a file, and merges them.
type sorter struct {
	compare   func(a, b piece) int
	file      *os.File
	runPieces int
	unsorted  []piece
	runEnds   []int64 // offsets in file
}

func (s *Source) newSorter(compare func(a, b piece) int) (*sorter, error) {
	f, err := os.CreateTemp(s.scratch.path, "extents-")
	return &sorter{compare: compare, file: f, runPieces: runPieces}, err
}

func (s *sorter) add(p piece) error {
	if s.unsorted = append(s.unsorted, p); len(s.unsorted) < s.runPieces {
		return nil
	}
	return s.flush()
}

// flush ends a run. It must follow the last add.
func (s *sorter) flush() error {
	slices.SortFunc(s.unsorted, s.compare)
	for some := range slices.Chunk(s.unsorted, 1024) {
		if err := binary.Write(s.file, binary.NativeEndian, some); err != nil {
			return fmt.Errorf("sort extents: %v", adviseOnSpace(err)) // not wrapped: it never concerns just one file
		}
	}
	end, err := s.file.Seek(0, io.SeekCurrent)
	s.unsorted, s.runEnds = s.unsorted[:0], append(s.runEnds, end)
	return err
}

func (s *sorter) close() {
	_, _ = s.file.Close(), os.Remove(s.file.Name()) // or else it goes with the scratch directory
}

// A merge yields the pieces of a sorter in order. After an error it yields nothing, and err holds the error.
type merge struct {
	compare func(a, b piece) int
	runs    []*run // a heap of those that have not ended
	err     error
}

type run struct {
	head piece
	rest *bufio.Reader
}

// sorted begins a merge. Several may run at once.
func (s *sorter) sorted() *merge {
	m, start := &merge{compare: s.compare}, int64(0)
	for _, end := range s.runEnds {
		r := &run{rest: bufio.NewReaderSize(io.NewSectionReader(s.file, start, end-start), runBufferBytes)}
		if m.advance(r) {
			heap.Push(m, r)
		}
		start = end
	}
	return m
}

func (m *merge) more() bool  { return len(m.runs) > 0 && m.err == nil }
func (m *merge) peek() piece { return m.runs[0].head }

func (m *merge) take() piece {
	p := m.peek()
	if m.advance(m.runs[0]) {
		heap.Fix(m, 0)
	} else {
		heap.Pop(m)
	}
	return p
}

func (m *merge) advance(r *run) bool {
	err := binary.Read(r.rest, binary.NativeEndian, &r.head)
	if err != nil && err != io.EOF {
		m.err = err
	}
	return err == nil
}

func (m *merge) Len() int           { return len(m.runs) }
func (m *merge) Less(i, j int) bool { return m.compare(m.runs[i].head, m.runs[j].head) < 0 }
func (m *merge) Swap(i, j int)      { m.runs[i], m.runs[j] = m.runs[j], m.runs[i] }
func (m *merge) Push(r any)         { m.runs = append(m.runs, r.(*run)) }

func (m *merge) Pop() any {
	last := m.runs[len(m.runs)-1]
	m.runs = m.runs[:len(m.runs)-1]
	return last
}
