package synth

import (
	"context"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/suspend"
)

// The signals whose default action stops a process, and those whose default is to do nothing.
const (
	jobControlSignals = 1<<(unix.SIGSTOP-1) | 1<<(unix.SIGTSTP-1) | 1<<(unix.SIGTTIN-1) | 1<<(unix.SIGTTOU-1)
	harmlessSignals   = 1<<(unix.SIGCHLD-1) | 1<<(unix.SIGCONT-1) | 1<<(unix.SIGURG-1) | 1<<(unix.SIGWINCH-1)
)

// An interruption is why the kernel wants a thread back.
type interruption int

const (
	noSignal  interruption = iota // the freezer, or a tracer's PTRACE_INTERRUPT
	stopping                      // its process stops until SIGCONT
	signalled                     // a handler is to run, or the process is to end
)

// TaskTimers returns the timers of the caller's task, or nil if the caller is no task.
func TaskTimers(ctx context.Context) *suspend.Timers {
	if v, ok := ctx.Value(visitKey{}).(visit); ok && v.door.Timers != nil {
		return v.door.Timers(v.pid)
	}
	return nil
}

// EndWaits lets every interrupt end a wait from now on. It is called before the connection is closed.
func (d *Door) EndWaits() { d.ending.Store(true) }

// awaitSignal keeps the interrupted wait of a task going until its thread has a signal, or ctx ends. A wait that was
// ended for the freezer would fail with EINTR or lose its place in a queue (docs/design/debug.md#blocked-calls).
func (o *operation) awaitSignal(ctx context.Context, thread uint32) interruption {
	timers, counted := TaskTimers(o.Context), false
	for timers != nil && ctx.Err() == nil && !o.door.ending.Load() && !o.stopIfRefused() {
		if why := interruptionOf(thread); why != noSignal {
			return why
		}
		o.mu.Lock()
		waits := !o.changing
		o.mu.Unlock()
		if waits && !counted {
			counted = true
			timers.Waiting.Add(1)
			defer timers.Waiting.Add(-1)
		}
		if waits && o.door.Progress != nil {
			o.door.Progress(o.header) // the watchdog expects an interrupted request to end
		}
		retry.Sleep(ctx, stopSignalPoll)
	}
	return signalled
}

// interruptionOf takes a thread whose signals are unknown to have one.
func interruptionOf(thread uint32) interruption {
	status := caller.StatusOf(thread)
	s, known := status.Signals()
	effective := s.Pending &^ s.Ignored // a traced thread is woken for ignored signals too
	switch {
	case !known, effective&s.Caught != 0, effective&^(jobControlSignals|harmlessSignals) != 0:
		return signalled
	case effective&jobControlSignals != 0,
		status.SingleThreaded() != caller.Yes && caller.Stopping(thread) == caller.Yes:
		return stopping
	}
	return noSignal
}
