package shuffle

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"io"
)

const (
	headBytes   = 64 << 10 // of a line are held in memory
	bufferBytes = 2 * headBytes
)

var errDamaged = errors.New("the intermediate data is damaged")

// A record is a line without its newline. In a run it is count, size and keySize as varints, and then the line.
type record struct {
	count, size, keySize int64
	head                 []byte      // the first headBytes of the line
	file                 io.ReaderAt // has the whole line at offset, if it is longer
	offset               int64
}

// An emitter takes records in order. A record is valid only during the call.
type emitter func(*record) error

func (r *record) long() bool { return r.size > int64(len(r.head)) }

func (r *record) section(from, to int64) io.Reader {
	if !r.long() {
		return bytes.NewReader(r.head[from:to])
	}
	return io.NewSectionReader(r.file, r.offset+from, to-from)
}

func (r *record) writeLine(w io.Writer) (err error) {
	if r.long() {
		_, err = io.CopyN(w, r.section(0, r.size), r.size)
	} else {
		_, err = w.Write(r.head)
	}
	return err
}

func compareLines(a, b []byte, aKey, bKey int64) int {
	if c := bytes.Compare(a[:aKey], b[:bKey]); c != 0 {
		return c
	}
	return bytes.Compare(a[aKey:], b[bKey:])
}

func compareRecords(a, b *record) (int, error) {
	c := compareLines(a.head, b.head, min(a.keySize, headBytes), min(b.keySize, headBytes))
	if c != 0 || !a.long() && !b.long() {
		return c, nil
	}
	if c, err := compareStreams(a.section(0, a.keySize), b.section(0, b.keySize)); c != 0 || err != nil {
		return c, err
	}
	return compareStreams(a.section(a.keySize, a.size), b.section(b.keySize, b.size))
}

func compareStreams(a, b io.Reader) (int, error) {
	var x, y bytes.Buffer
	for {
		_, errA := x.ReadFrom(io.LimitReader(a, headBytes))
		_, errB := y.ReadFrom(io.LimitReader(b, headBytes))
		if c, err := bytes.Compare(x.Bytes(), y.Bytes()), cmp.Or(errA, errB); c != 0 || err != nil || x.Len() == 0 {
			return c, err
		}
		x.Reset()
		y.Reset()
	}
}

// A runWriter encodes records. Its first error is returned again by Flush.
type runWriter struct {
	*bufio.Writer
	offset int64
}

func (w *runWriter) put(r *record) error {
	header := w.AvailableBuffer()
	for _, n := range [...]int64{r.count, r.size, r.keySize} {
		header = binary.AppendUvarint(header, uint64(n))
	}
	_, _ = w.Write(header)
	w.offset += int64(len(header)) + r.size
	return r.writeLine(w.Writer)
}

// A run is where its records lie.
type run struct {
	file       io.ReaderAt
	start, end int64
}

// A cursor is at one record of a run.
type cursor struct {
	record
	run  run // what follows the record
	from *bufio.Reader
}

func newCursor(r run) *cursor {
	c := &cursor{run: r, from: bufio.NewReaderSize(nil, int(min(bufferBytes, r.end-r.start)))}
	c.seek()
	return c
}

func (c *cursor) seek() {
	c.from.Reset(io.NewSectionReader(c.run.file, c.run.start, c.run.end-c.run.start))
}

// next returns false at the end of the run.
func (c *cursor) next() (bool, error) {
	if c.run.start == c.run.end {
		return false, nil
	}
	if c.long() {
		c.seek()
	} else {
		_, _ = c.from.Discard(len(c.head))
	}
	header, err := c.from.Peek(int(min(3*binary.MaxVarintLen64, c.run.end-c.run.start)))
	if err != nil {
		return false, err
	}
	used := 0
	for _, field := range [...]*int64{&c.count, &c.size, &c.keySize} {
		v, n := binary.Uvarint(header[used:])
		if n <= 0 || int64(v) < 0 {
			return false, errDamaged
		}
		*field, used = int64(v), used+n
	}
	c.file, c.offset = c.run.file, c.run.start+int64(used)
	if c.keySize > c.size || c.size > c.run.end-c.offset {
		return false, errDamaged
	}
	c.run.start = c.offset + c.size
	_, _ = c.from.Discard(used)
	c.head, err = c.from.Peek(int(min(c.size, headBytes)))
	return err == nil, err
}

// writeLines writes each record of a source as often as it occurs.
func writeLines(to io.Writer, source func(emitter) error) error {
	w := bufio.NewWriterSize(to, bufferBytes)
	err := source(func(r *record) error {
		for left := r.count; left > 0; left-- {
			if copies := min(left-1, int64(w.Available())/(r.size+1)); copies > 0 && !r.long() {
				buf := append(append(w.AvailableBuffer(), r.head...), '\n')
				for total := int(copies) * len(buf); len(buf) < total; {
					buf = append(buf, buf[:min(len(buf), total-len(buf))]...)
				}
				_, _ = w.Write(buf)
				left -= copies
			}
			if err := cmp.Or(r.writeLine(w), w.WriteByte('\n')); err != nil {
				return err
			}
		}
		return nil
	})
	return cmp.Or(err, w.Flush())
}
