package slurm

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// An output copies one stream of a rank in whole lines, so that those of different ranks do not mix. A line of more
// than chunkBytes is passed on in parts.
type output struct {
	pipe       *os.File
	emit       func([]byte) error
	label      string
	unbuffered bool

	held    []byte // the start of a line
	midLine bool   // the last that was emitted did not end with a newline
}

func createOutput(path string, keep bool) (*os.File, error) {
	flags := os.O_WRONLY | os.O_CREATE | os.O_APPEND // others may write to it too
	if !keep {
		flags |= os.O_TRUNC
	}
	return os.OpenFile(path, flags, 0o666)
}

// openOutput returns the file to which a rank writes a stream.
func (n *nodeStep) openOutput(r *rank, stream int) (theirs *os.File, err error) {
	o := &output{unbuffered: n.Unbuffered, emit: func(data []byte) error {
		n.send(message{Kind: outputMessage, Number: stream, Data: data})
		return nil
	}}
	if path := r.Files[stream]; path != "" {
		f, err := createOutput(n.local(path), n.Append)
		if err != nil || n.Label == 0 {
			return f, err
		}
		o.emit = func(data []byte) error {
			_, err := f.Write(data)
			return err
		}
	}
	if n.Label > 0 {
		o.label = fmt.Sprintf("%*d: ", n.Label, r.Number)
	}
	r.outputs = append(r.outputs, o)
	o.pipe, theirs, err = os.Pipe()
	return theirs, err
}

// end makes copy take only what the pipe holds, since a process that has left the rank's group may write on.
func (o *output) end() { _ = o.pipe.SetReadDeadline(time.Now()) }

// copy runs until the pipe ends, or end is called.
func (o *output) copy() error {
	defer o.pipe.Close()
	_, err := io.Copy(o, struct{ io.Reader }{o.pipe})
	if errors.Is(err, os.ErrDeadlineExceeded) {
		left, _ := unix.IoctlGetInt(descriptor(o.pipe), unix.TIOCINQ)
		_ = o.pipe.SetReadDeadline(time.Time{})
		_, err = io.CopyN(o, o.pipe, int64(left))
	}
	return errors.Join(err, o.finish())
}

func (o *output) Write(data []byte) (int, error) {
	o.held = append(o.held, data...)
	end := bytes.LastIndexByte(o.held, '\n') + 1
	if o.unbuffered || len(o.held)-end > chunkBytes {
		end = len(o.held)
	}
	return len(data), o.flush(end)
}

// finish emits an incomplete last line. With labels it gets a newline, so that the next label begins a line.
func (o *output) finish() error {
	if o.label != "" && (len(o.held) > 0 || o.midLine) {
		o.held = append(o.held, '\n')
	}
	return o.flush(len(o.held))
}

func (o *output) flush(end int) error {
	if end == 0 {
		return nil
	}
	var text []byte
	for line := range bytes.Lines(o.held[:end]) {
		if !o.midLine {
			text = append(text, o.label...)
		}
		text, o.midLine = append(text, line...), line[len(line)-1] != '\n'
	}
	o.held = append(o.held[:0], o.held[end:]...)
	return o.emit(text)
}
