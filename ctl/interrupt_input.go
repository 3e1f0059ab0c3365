package ctl

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"io"
	"os"
	"path/filepath"

	"missingos/srv/dc"
)

// maxHeldBytes is more than any row or request.
const maxHeldBytes = 16 * dc.MiB

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// interruptible returns a reader that fails instead of ending after an interrupt. Ctrl-C also kills the program that
// writes the input, so what was read is then only a part of it.
func interruptible(ctx context.Context, r io.Reader) io.Reader {
	return readerFunc(func(p []byte) (int, error) {
		n, err := r.Read(p)
		if err != io.EOF {
			return n, err
		}
		if f, ok := r.(*os.File); ok {
			if info, err := f.Stat(); err == nil && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0 {
				awaitSentSignals(ctx)
			}
		}
		return n, cmp.Or(ctx.Err(), io.EOF)
	})
}

// withInterruptibleInput is for commands that store their input.
func (e Env) withInterruptibleInput(ctx context.Context) *Env {
	e.Stdin = interruptible(ctx, e.Stdin)
	return &e
}

// wholeRequests holds back what the file at path would act on if r failed in the middle of it.
func wholeRequests(path string, r io.Reader) io.Reader {
	switch filepath.Base(path) {
	case "ack", "all", "consume", "ctl", "extend", "load", "log", "nack", "register", "session", "when":
		return wholeLines(r) // each line counts by itself, and the input may be endless
	}
	return wholeInput(r)
}

// wholeInput holds back everything until r ends without an error.
func wholeInput(r io.Reader) io.Reader { return holdBack(r, func([]byte) int { return 0 }) }

// wholeLines holds back an unfinished line until r ends without an error. Closing a file of the tree would store it.
func wholeLines(r io.Reader) io.Reader {
	return holdBack(r, func(data []byte) int { return bytes.LastIndexByte(data, '\n') + 1 })
}

// holdBack passes on as many bytes as complete says. The rest follows at the end of r, or when it is too long.
func holdBack(r io.Reader, complete func(data []byte) int) io.Reader {
	s := bufio.NewScanner(r)
	s.Buffer(make([]byte, dc.MiB), maxHeldBytes)
	s.Split(func(data []byte, atEnd bool) (int, []byte, error) {
		n := complete(data)
		if n == 0 && (len(data) == maxHeldBytes || atEnd && s.Err() == nil) {
			n = len(data)
		}
		if n == 0 {
			return 0, nil, nil
		}
		return n, data[:n], nil
	})
	var ready []byte
	return readerFunc(func(p []byte) (int, error) {
		if len(ready) == 0 {
			if !s.Scan() {
				return 0, cmp.Or(s.Err(), io.EOF)
			}
			ready = s.Bytes()
		}
		n := copy(p, ready)
		ready = ready[n:]
		return n, nil
	})
}
