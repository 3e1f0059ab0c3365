package shim

import (
	"bytes"
	"io"
	"sync"
)

// maxLineBytes is where a line in a sharedOutput is broken.
const maxLineBytes = 64 << 10

// A sharedOutput is the task's stderr, to which all of its programs add whole lines.
type sharedOutput struct {
	mu     sync.Mutex
	keeper keeper
	wrote  func()
}

// pump copies the lines of one pipe, each after prefix.
func (o *sharedOutput) pump(r io.ReadCloser, prefix string) {
	defer r.Close()
	buf := make([]byte, 0, 1<<10)
	for {
		n, err := r.Read(buf[len(buf):cap(buf)])
		buf = buf[:len(buf)+n]
		whole := bytes.LastIndexByte(buf, '\n') + 1
		if err != nil || whole == 0 && len(buf) >= maxLineBytes {
			whole = len(buf)
		}
		if o.add(prefix, buf[:whole]); err != nil {
			return
		}
		size, rest := cap(buf), buf[whole:]
		if len(buf) == size && size < maxLineBytes {
			buf = make([]byte, 0, 4*size)
		}
		buf = append(buf[:0], rest...)
	}
}

// note adds a line of the shim about a program.
func (o *sharedOutput) note(name, text string) { o.add(linePrefix(name), []byte("["+text+"]")) }

func linePrefix(program string) string { return program + "| " }

func (o *sharedOutput) add(prefix string, text []byte) {
	var lines []byte
	for line := range bytes.Lines(text) {
		lines = append(append(append(lines, prefix...), bytes.TrimSuffix(line, []byte{'\n'})...), '\n')
	}
	if len(lines) == 0 {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.keeper.keep(lines)
	o.wrote()
}
