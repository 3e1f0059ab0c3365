package ctl

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"
)

const (
	// The statuses that a shell reports after SIGINT and SIGPIPE.
	exitInterrupted = 128 + int(syscall.SIGINT)
	exitBrokenPipe  = 128 + int(syscall.SIGPIPE)

	// printGrace is how long a write may still take after Ctrl-C.
	printGrace = 2 * time.Second
)

// A printer writes the output of tasks around a progress line. A reader that has gone or does not read cannot keep
// dcctl from cleaning up.
type printer struct {
	env      *Env
	progress *progressLine
	err      error // of the first write that failed; nothing is written after it
	midLine  bool  // the terminal shows an unfinished line, which progress would overwrite
	toldWhy  bool
	sigpipe  chan os.Signal
}

func newPrinter(env *Env) *printer {
	p := &printer{env: env, progress: newProgressLine(env), sigpipe: make(chan os.Signal, 1)}
	signal.Notify(p.sigpipe, syscall.SIGPIPE) // so that a write fails with EPIPE
	return p
}

func (p *printer) close() {
	p.progress.clear()
	signal.Stop(p.sigpipe)
}

func (p *printer) write(to io.Writer, text []byte) {
	if len(text) == 0 || p.err != nil {
		return
	}
	if lineScreen(to) != nil {
		p.midLine = text[len(text)-1] != '\n'
	}
	if !isRegularFile(to) { // a pipe may lead to the terminal
		p.progress.clear()
	}
	done := make(chan error, 1)
	go func() {
		_, err := to.Write(text)
		done <- err
	}()
	select {
	case p.err = <-done:
	case <-p.env.interrupted:
		select {
		case p.err = <-done:
		case <-time.After(printGrace):
			p.err = context.Canceled
		}
	}
}

func isRegularFile(w io.Writer) bool {
	f, _ := w.(*os.File)
	info, err := f.Stat()
	return err == nil && info.Mode().IsRegular()
}

// sayf writes a message of dcctl's own.
func (p *printer) sayf(format string, args ...any) {
	p.write(p.env.Stderr, fmt.Appendf(nil, "dcctl: "+format+"\n", args...))
}

func printObject[T any](p *printer, object T) {
	line, _ := json.Marshal(object)
	p.write(p.env.Stdout, append(line, '\n'))
}

func (p *printer) showProgress(done, total, running, failed int) {
	if !p.midLine {
		p.progress.show(done, total, fmt.Sprintf("done, %d running, %d failed", running, failed))
	}
}

// explainIdle says once why no task of a job runs.
func (p *printer) explainIdle(dir string, idle time.Duration) {
	if idle >= whyAfter && !p.toldWhy {
		why := whyOf(dir)
		p.toldWhy = why != ""
		p.write(p.env.Stderr, []byte(why))
	}
}
