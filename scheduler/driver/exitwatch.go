package driver

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"sync"
	"syscall"
	"time"

	"missingos/scheduler/driver/shim"
)

// tracerTimeout bounds each wait for a tracer, since the caller may be the one that renews the task's lease.
const tracerTimeout = 3 * time.Second

// An ExitWatcher is told what [Process.WatchExit] finds. Its methods must not block.
type ExitWatcher interface {
	// Failing is called at most once. The task is frozen until release is called, and then fails as described.
	Failing(description string, release func())
	// CannotTrace says why the task is not watched.
	CannotTrace(error)
}

type exitWatch struct {
	mu        sync.Mutex // held while a tracer starts or ends
	watcher   ExitWatcher
	suspended int
	tracer    *tracer
}

// A tracer is a process that runs with shim.ExitWatchArgument.
type tracer struct {
	input          io.WriteCloser
	attached, gone chan struct{}
	caught         bool // set before gone is closed
}

// WatchExit has the task frozen just before its first process fails, or another crashes. A nil w ends that. unbegun
// says that the shim has not been given a deadline yet. If it returns false, call it again when the task has started.
func (p *Process) WatchExit(w ExitWatcher, unbegun bool) (watching bool) {
	e := &p.exitWatch
	e.mu.Lock()
	defer e.mu.Unlock()
	if w != nil && p.PID() == 0 && (!unbegun || p.Runtime != nil || len(p.Further) > 0) { // not the shim's next child
		return false
	}
	e.watcher = w
	p.adjustTracerLocked()
	return true
}

// SuspendExitWatch lets another tracer attach to the task's processes, until resume is called.
func (p *Process) SuspendExitWatch() (resume func()) {
	add := func(n int) {
		p.exitWatch.mu.Lock()
		defer p.exitWatch.mu.Unlock()
		p.exitWatch.suspended += n
		p.adjustTracerLocked()
	}
	add(1)
	return sync.OnceFunc(func() { add(-1) })
}

func (p *Process) adjustTracerLocked() {
	e := &p.exitWatch
	switch wanted := e.watcher != nil && e.suspended == 0; {
	case e.tracer != nil && p.PID() == 0 && e.watcher != nil: // a new tracer could miss the shim's fork
	case e.tracer != nil && !wanted:
		e.tracer.input.Close()
		if !awaitTracer(e.tracer.gone) || !e.tracer.caught { // else a new one would find the same failure
			e.tracer = nil
		}
	case e.tracer == nil && wanted && p.touch() && (p.PID() == 0 || slices.Contains(p.pids(), p.PID())):
		t, err := p.startTracer(e.watcher)
		if err != nil {
			e.watcher.CannotTrace(err)
			return
		}
		e.tracer = t
		awaitTracer(t.attached)
	}
}

func awaitTracer(event <-chan struct{}) bool {
	select {
	case <-event:
		return true
	case <-time.After(tracerTimeout):
		return false
	}
}

func (p *Process) startTracer(w ExitWatcher) (*tracer, error) {
	command := p.driver.cfg.Shim
	cmd := &exec.Cmd{
		Path: command[0], Args: slices.Concat([]string{"dc-shim"}, command[1:], []string{shim.ExitWatchArgument}),
		Env: []string{"GOMAXPROCS=2"}, SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	input, inErr := cmd.StdinPipe()
	output, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	_ = json.NewEncoder(input).Encode(shim.ExitWatch{Shim: p.ShimPID(), First: p.PID()})
	t := &tracer{input: input, attached: make(chan struct{}), gone: make(chan struct{})}
	go func() {
		defer close(t.gone)
		if r := t.hear(json.NewDecoder(output), w); r.Failure != "" {
			// What fails before the task has started is the shim's second stage.
			if t.caught = awaitTracer(p.started); t.caught {
				defer w.Failing(r.Failure, p.holdFailing(r)) // holds now, and tells when the tracer has detached
			} else {
				p.sendWithheld(r)
			}
		}
		input.Close()
		_ = cmd.Wait()
	}()
	return t, nil
}

// hear returns when the tracer holds a failing process, or has ended.
func (t *tracer) hear(reports *json.Decoder, w ExitWatcher) (r shim.ExitWatchReport) {
	if err := reports.Decode(&r); err != nil {
		w.CannotTrace(fmt.Errorf("the tracer has not started: %w", err))
	} else if r.Error != "" {
		w.CannotTrace(errors.New(r.Error))
	}
	close(t.attached)
	_ = reports.Decode(&r)
	return r
}

func (p *Process) holdFailing(r shim.ExitWatchReport) (release func()) {
	thaw := p.Hold()
	return func() {
		p.sendWithheld(r)
		thaw()
	}
}

func (p *Process) sendWithheld(r shim.ExitWatchReport) {
	if r.Signal != 0 && slices.Contains(p.pids(), r.PID) {
		_ = syscall.Tgkill(r.PID, r.TID, r.Signal)
	}
}
