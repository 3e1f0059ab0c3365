package mapreduce

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
)

const bufferBytes = 512 << 10

// A split reads the lines of one mapper: it is the stream between two cuts, and the stream after the second.
type split struct {
	list        *os.File
	body, rest  *stream
	lines       *bufio.Reader // of body
	description string
}

func (j *Job) openSplit(n int) (*split, error) {
	f, err := os.Open(j.scratch(cutsFile))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var cuts [2]cut
	both := io.NewSectionReader(f, int64(n)*cutBytes, 2*cutBytes)
	if err := binary.Read(both, binary.LittleEndian, &cuts); err != nil {
		return nil, err
	}
	_, err = os.Lstat(j.scratch(unpackFile))
	if j.unpackAll = err == nil; err != nil && !absent(err) {
		return nil, err
	}
	list, err := os.Open(j.scratch(inputsFile))
	if err != nil {
		return nil, err
	}
	s := &split{
		list: list, body: j.stream(list, cuts[0], cuts[1]), rest: j.stream(list, cuts[1], cut{Line: math.MaxInt64}),
		description: describe(j.stream(list, cuts[0], cuts[1]), n > 0),
	}
	if cuts[1].Offset == unpackedEnd { // the body has all of that file
		if err := s.rest.nextPiece(); err != nil {
			list.Close()
			return nil, err
		}
	}
	s.lines = bufio.NewReaderSize(s.body, bufferBytes)
	return s, nil
}

// describe names the files of a stream. After a cut, it leaves out the one byte that the plan has added.
func describe(s *stream, afterCut bool) string {
	text, more := "no input", -1
	for s.nextPiece() == nil {
		from := s.start
		if afterCut && (from > 0 || s.in.size == 1) {
			from++
		}
		if afterCut = false; from == s.in.size || s.start == unpackedEnd {
			continue
		}
		if more++; more > 0 {
			continue
		}
		if text = printable(s.in.name); from > 0 || s.end+1 < s.in.size {
			text += fmt.Sprintf(" (bytes %d to %d)", from, min(s.end+1, s.in.size))
		}
	}
	if more > 0 {
		text += fmt.Sprintf(" to %s, %d files", printable(s.in.name), more+1)
	}
	return text
}

// skipLine drops the end of the line that belongs to an earlier split. It returns false if no line begins in this one.
func (s *split) skipLine() (bool, error) {
	err := copyLine(io.Discard, s.lines)
	s.body.joined = "" // the mapper of that line reports it
	if err == nil {
		if _, err = s.lines.Peek(1); err == io.EOF && !s.body.endsLine() {
			err = nil
		}
	}
	if err == io.EOF {
		return false, nil
	}
	return true, err
}

func (s *split) copyTo(w io.Writer) error {
	if _, err := s.lines.WriteTo(struct{ io.Writer }{w}); err != nil { // a ReadFrom would bypass the buffer
		return err
	}
	if s.body.close(); s.body.endsLine() {
		return nil
	}
	s.rest.unfinished = s.body.unfinished
	if err := copyLine(w, bufio.NewReader(s.rest)); err != io.EOF {
		return err
	}
	return nil
}

// warn tells of input that the mapper probably has not read as it was meant.
func (s *split) warn(w io.Writer) {
	if name := cmp.Or(s.body.joined, s.rest.joined); name != "" {
		fmt.Fprintf(w, "warning: %s has no final newline, so its last line continues in the next file; "+
			"use end-lines to end it there\n", printable(name))
	}
	if s.body.foreign != "" {
		fmt.Fprintf(w, "warning: %s, and the mapper gets its bytes as they are\n", s.body.foreign)
	}
}

// copyLine copies up to and including a newline. It returns io.EOF if there is none.
func copyLine(w io.Writer, r *bufio.Reader) error {
	for {
		piece, err := r.ReadSlice('\n')
		if _, err := w.Write(piece); err != nil {
			return err
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			return err
		}
	}
}

func (s *split) close() {
	s.body.close()
	s.rest.close()
	s.list.Close()
}
