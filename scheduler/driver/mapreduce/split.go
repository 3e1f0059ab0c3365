package mapreduce

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"

	"github.com/klauspost/compress/zstd"
)

const (
	bufferBytes = 512 << 10
	magicBytes  = 4
)

func isGzip(head []byte) bool { return bytes.HasPrefix(head, []byte("\x1f\x8b\x08")) }

// isZstd also accepts a skippable frame, with which the files of pzstd begin.
func isZstd(head []byte) bool {
	return len(head) == magicBytes &&
		(string(head) == "\x28\xb5\x2f\xfd" || head[0]&0xf0 == 0x50 && string(head[1:]) == "\x2a\x4d\x18")
}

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
	list, err := os.Open(j.scratch(inputsFile))
	if err != nil {
		return nil, err
	}
	s := &split{
		list: list, body: j.stream(list, cuts[0], cuts[1]), rest: j.stream(list, cuts[1], cut{Line: math.MaxInt64}),
		description: describe(j.stream(list, cuts[0], cuts[1]), n > 0),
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
		if afterCut = false; from == s.in.size {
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
	if err == io.EOF {
		return false, nil
	}
	return true, err
}

func (s *split) copyTo(w io.Writer) error {
	if _, err := s.lines.WriteTo(struct{ io.Writer }{w}); err != nil { // a ReadFrom would bypass the buffer
		return err
	}
	s.body.close()
	if err := copyLine(w, bufio.NewReader(s.rest)); err != io.EOF {
		return err
	}
	return nil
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

// A stream reads the unpacked input between two cuts.
type stream struct {
	job      *Job
	list     *bufio.Reader
	next, to cut

	in         input // the current piece is its bytes from start to end
	start, end int64
	file       *os.File
	section    *io.SectionReader
	raw        *bufio.Reader
	unpacked   io.Reader // nil between two pieces
	zstd       *zstd.Decoder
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
	if s.start, s.end = s.next.Offset, s.in.size; s.next.Line == s.to.Line {
		s.end = s.to.Offset
	}
	s.next = cut{Line: s.next.Line + int64(len(line))}
	return nil
}

func (s *stream) Read(p []byte) (n int, err error) {
	for n == 0 && err == nil {
		if s.unpacked == nil {
			if err := s.nextPiece(); err != nil {
				return 0, err
			}
			err = s.openPiece()
		} else if n, err = s.unpacked.Read(p); err == io.EOF {
			err = s.closePiece()
		}
	}
	if err != nil {
		err = inputError(s.in.name, err)
	}
	return n, err
}

func (s *stream) openPiece() (err error) {
	if s.file, err = s.job.openInput(s.in); err != nil {
		return err
	}
	s.section = io.NewSectionReader(s.file, s.start, s.end-s.start)
	s.raw.Reset(s.section)
	s.unpacked = s.raw
	switch head, err := s.raw.Peek(magicBytes); {
	case err != nil && err != io.EOF:
		return err
	case s.start > 0:
	case isGzip(head):
		s.unpacked, err = gzip.NewReader(s.raw)
		return err
	case isZstd(head):
		if s.zstd == nil {
			if s.zstd, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1)); err != nil {
				return err
			}
		}
		s.unpacked = s.zstd
		return s.zstd.Reset(s.raw)
	}
	return nil
}

func (s *stream) closePiece() error {
	s.unpacked = nil
	if read, _ := s.section.Seek(0, io.SeekCurrent); read < s.section.Size() {
		return errChanged
	}
	return s.file.Close()
}

func (s *stream) close() {
	s.file.Close()
	if s.zstd != nil {
		s.zstd.Close()
		s.zstd = nil
	}
}
