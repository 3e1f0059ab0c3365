package ctl

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"io"
	"os"
	"time"

	"missingos/srv/dc"
)

// signalLag allows for the time between a signal and the end of the context. A pipe can end in between.
const signalLag = 10 * time.Millisecond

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
			if info, err := f.Stat(); err == nil && info.Mode()&os.ModeNamedPipe != 0 {
				time.Sleep(signalLag)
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

// wholeLines holds back an unfinished line until r ends without an error. Closing a file of the tree would store it.
func wholeLines(r io.Reader) io.Reader {
	const maxHeld = 16 * dc.MiB // more than any row
	s := bufio.NewScanner(r)
	s.Buffer(make([]byte, dc.MiB), maxHeld)
	s.Split(func(data []byte, atEnd bool) (int, []byte, error) {
		n := bytes.LastIndexByte(data, '\n') + 1
		if n == 0 && (len(data) == maxHeld || atEnd && s.Err() == nil) {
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
