package shuffle

import (
	"bufio"
	"bytes"
	"cmp"
	"container/heap"
	"errors"
	"io"
	"os"
)

// fanIn is how many runs are merged at once.
const fanIn = 64

// cursors is a heap, with the least record first.
type cursors struct {
	heap.Interface // Push and Pop are not used
	all            []*cursor
	err            error
}

func (h *cursors) Len() int      { return len(h.all) }
func (h *cursors) Swap(i, j int) { h.all[i], h.all[j] = h.all[j], h.all[i] }

func (h *cursors) Less(i, j int) bool {
	c, err := compareRecords(&h.all[i].record, &h.all[j].record)
	if err != nil {
		h.err = err
	}
	return c < 0
}

func merge(runs []run, emit emitter) error {
	h := &cursors{}
	for _, r := range runs {
		c := newCursor(r)
		if more, err := c.next(); err != nil {
			return err
		} else if more {
			h.all = append(h.all, c)
		}
	}
	for heap.Init(h); len(h.all) > 0 && h.err == nil; heap.Fix(h, 0) {
		if err := emit(&h.all[0].record); err != nil {
			return err
		}
		if more, err := h.all[0].next(); err != nil {
			return err
		} else if !more {
			h.all[0], h.all = h.all[len(h.all)-1], h.all[:len(h.all)-1]
		}
	}
	return h.err
}

// A spill holds runs in one temporary file without a name, which is created when it is first needed.
type spill struct {
	file *os.File
	w    runWriter
	runs []run
}

func (s *spill) open() (err error) {
	if s.file != nil {
		return nil
	}
	if s.file, err = os.CreateTemp("", "sort-"); err != nil {
		return err
	}
	s.w.Writer = bufio.NewWriterSize(s.file, bufferBytes)
	return os.Remove(s.file.Name())
}

// add appends the records of a source as one run.
func (s *spill) add(source func(emitter) error) error {
	if err := s.open(); err != nil {
		return err
	}
	start := s.w.offset
	err := source(s.w.put)
	s.runs = append(s.runs, run{s.file, start, s.w.offset})
	return cmp.Or(err, s.w.Flush())
}

// addLong appends one line as a run. It begins with first, and the rest is read from a reader. The header is written
// last, so its varints are padded to a fixed width.
func (s *spill) addLong(first []byte, rest *bufio.Reader) error {
	const width = 8
	if err := s.open(); err != nil {
		return err
	}
	var header [3 * width]byte
	_, _ = s.w.Write(header[:])
	var size, keySize int64
	for piece, err := first, bufio.ErrBufferFull; ; piece, err = rest.ReadSlice('\n') {
		if piece = bytes.TrimSuffix(piece, newline); keySize == size {
			keySize += int64(keyLength(piece))
		}
		size += int64(len(piece))
		if _, err := s.w.Write(piece); err != nil {
			return err
		}
		if err == nil || err == io.EOF {
			break
		} else if !errors.Is(err, bufio.ErrBufferFull) {
			return err
		}
	}
	for field, n := range [...]int64{1, size, keySize} {
		for i := range width - 1 {
			header[field*width+i] = byte(n>>(7*i)) | 0x80
		}
	}
	if err := s.w.Flush(); err != nil {
		return err
	}
	r := run{s.file, s.w.offset, s.w.offset + int64(len(header)) + size}
	s.runs, s.w.offset = append(s.runs, r), r.end
	_, err := s.file.WriteAt(header[:], r.start)
	return err
}

// merge emits the records of all runs, in as many passes as that takes.
func (s *spill) merge(emit emitter) error {
	for len(s.runs) > fanIn {
		some := s.runs[:min(fanIn, len(s.runs)-fanIn+1)]
		s.runs = s.runs[len(some):]
		if err := s.add(func(emit emitter) error { return merge(some, emit) }); err != nil {
			return err
		}
	}
	return merge(s.runs, emit)
}
