package mapreduce

import (
	"bufio"
	"bytes"
	"cmp"
	"fmt"
	"io"
	"math"
	"os"

	"missingos/srv/dc/magic"
)

// A stream reads the unpacked input between two cuts. One Read returns bytes of one file only.
type stream struct {
	job      *Job
	list     *bufio.Reader
	next, to cut

	in         input // the current piece is its bytes from start to end
	start, end int64
	file       *os.File
	section    *io.SectionReader
	raw        *bufio.Reader
	unpacker   unpacker
	unpacked   io.Reader // nil between two pieces
	last       []byte    // the last byte of the piece so far, if there is one

	unfinished string // the file that has ended without a newline, until more bytes follow
	joined     string // the first such file after which more bytes have followed
	foreign    string // describes the first file in a format that is not unpacked
}

func (j *Job) stream(list io.ReaderAt, from, to cut) *stream {
	lines := io.NewSectionReader(list, from.Line, math.MaxInt64-from.Line)
	return &stream{job: j, list: bufio.NewReader(lines), next: from, to: to, raw: bufio.NewReaderSize(nil, 64<<10)}
}

// nextPiece returns io.EOF after the last one.
func (s *stream) nextPiece() error {
	if s.next.Line > s.to.Line || s.next == s.to {
		return io.EOF
	}
	line, err := s.list.ReadString('\n')
	if err != nil {
		return err
	}
	if _, err := fmt.Sscanf(line, inputFormat, &s.in.size, &s.in.inode, &s.in.name); err != nil {
		return fmt.Errorf("the list of inputs is damaged: %v", err)
	}
	if s.start, s.end = s.next.Offset, s.in.size; s.next.Line == s.to.Line && s.to.Offset != unpackedEnd {
		s.end = s.to.Offset
	}
	s.next = cut{Line: s.next.Line + int64(len(line))}
	return nil
}

func (s *stream) Read(p []byte) (n int, err error) {
	for n == 0 && err == nil && len(p) > 0 {
		if s.unpacked == nil {
			if err := s.nextPiece(); err != nil {
				return 0, err
			}
			err = s.openPiece()
			continue
		}
		if n, err = s.unpacked.Read(p); n > 0 {
			s.last = append(s.last[:0], p[n-1])
			s.joined, s.unfinished = cmp.Or(s.joined, s.unfinished), ""
		}
		if err == io.EOF {
			err = s.endPiece()
		}
	}
	if err != nil {
		err = inputError(s.in.name, err)
	}
	return n, err
}

// endsLine tells whether a stream that was read to its end leaves no line for the stream after it to finish.
func (s *stream) endsLine() bool {
	return s.to.Offset == unpackedEnd && (s.job.EndLines || string(s.last) == "\n")
}

func (s *stream) openPiece() (err error) {
	if s.last = s.last[:0]; s.start == unpackedEnd && s.job.EndLines {
		s.unpacked = bytes.NewReader([]byte{'\n'})
		return nil
	}
	if s.file, err = s.job.openInput(s.in); err != nil {
		return err
	}
	from := max(s.start, 0)
	s.section = io.NewSectionReader(s.file, from, s.end-from)
	s.raw.Reset(s.section)
	if s.unpacked = s.raw; from > 0 {
		return nil
	}
	head, err := s.raw.Peek(sampleBytes)
	if err != nil && err != io.EOF {
		return err
	}
	format := s.job.formatOf(head)
	if name := foreignFormat(head); name != "" && format == magic.None && s.foreign == "" {
		s.foreign = printable(s.in.name) + " seems to be " + name
	}
	if s.unpacked, err = s.unpacker.open(format, s.raw); err == io.EOF {
		return io.ErrUnexpectedEOF
	} else if err != nil || s.start != unpackedEnd {
		return err
	}
	var last lastByte
	_, err = io.Copy(&last, s.unpacked)
	s.unpacked = bytes.NewReader(last)
	return err
}

// A lastByte keeps the last byte that is written to it.
type lastByte []byte

func (l *lastByte) Write(p []byte) (int, error) {
	if len(p) > 0 {
		*l = append((*l)[:0], p[len(p)-1])
	}
	return len(p), nil
}

// endPiece closes the file, and deals with a last line that has no newline.
func (s *stream) endPiece() error {
	s.unpacked = nil
	if s.end == s.in.size && len(s.last) > 0 && s.last[0] != '\n' {
		if s.job.EndLines {
			s.unpacked = bytes.NewReader([]byte{'\n'})
		} else {
			s.unfinished = s.in.name
		}
	}
	file := s.file
	if file == nil {
		return nil
	}
	if read, _ := s.section.Seek(0, io.SeekCurrent); read < s.section.Size() {
		return errChanged
	}
	s.file = nil
	return file.Close()
}

func (s *stream) close() {
	s.file.Close()
	s.unpacker.close()
}
