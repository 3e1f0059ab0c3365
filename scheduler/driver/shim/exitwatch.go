package shim

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// ExitWatchArgument starts the shim's program as a tracer that stops a task just before it fails
// (docs/design/debug.md#breakpoints). The tracer reads an [ExitWatch] from its standard input. It writes one
// [ExitWatchReport] when it has attached, and one when it holds a failing process. It detaches when its input ends.
const ExitWatchArgument = "watch-exit"

// An ExitWatch names the task to trace, by pids of the host.
type ExitWatch struct {
	Shim  int
	First int // the task's first process; 0: the next child of the shim
}

// An ExitWatchReport is a message of the tracer.
type ExitWatchReport struct {
	Error   string `json:",omitempty"` // why it cannot attach
	Failure string `json:",omitempty"` // which process is about to end, and how
	// Signal, if not 0, has been withheld from the thread TID of the process PID, and must be sent before that runs.
	// If it were left pending, it would come before the SIGSTOP with which a debugger attaches.
	Signal   unix.Signal
	PID, TID int
}

var (
	// These do not end a process that has no handler for them.
	harmlessSignals = []unix.Signal{
		unix.SIGCHLD, unix.SIGCONT, unix.SIGURG, unix.SIGWINCH, unix.SIGSTOP, unix.SIGTSTP, unix.SIGTTIN, unix.SIGTTOU,
	}
	// When the processor raises one of these, it does so again as long as the signal is discarded.
	faultSignals = []unix.Signal{unix.SIGSEGV, unix.SIGBUS, unix.SIGFPE, unix.SIGILL}
)

type exitWatcher struct {
	ExitWatch
	tracesShim bool
	processOf  map[int]int // by thread
}

func watchExit() int {
	runtime.LockOSThread() // a tracer is a thread
	w := &exitWatcher{processOf: map[int]int{}}
	reports := json.NewEncoder(os.Stdout)
	err := json.NewDecoder(os.Stdin).Decode(&w.ExitWatch)
	if err == nil {
		err = w.attach()
	}
	if err != nil {
		_ = reports.Encode(ExitWatchReport{Error: err.Error()})
		return 1
	}
	_ = reports.Encode(ExitWatchReport{})

	// Exiting detaches all threads, also those that wait in the kernel. It must not come while a stop is handled.
	var handling sync.Mutex
	dismissed := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		close(dismissed)
		handling.Lock()
		syscall.Exit(0)
	}()
	for {
		stop, ok := awaitStop(0, 0)
		if !ok {
			return 0
		}
		handling.Lock()
		if r := w.handle(stop); r != nil {
			_ = reports.Encode(r)
			<-dismissed
			w.detachFailing(r.TID)
			return 0
		}
		handling.Unlock()
	}
}

// attach seizes threads until it finds no new one. The kernel attaches what a seized thread creates.
func (w *exitWatcher) attach() error {
	w.tracesShim = w.First == 0
	for more := true; more; {
		more = false
		pids := []int{w.Shim}
		if !w.tracesShim {
			pids = append([]int{w.First}, Descendants(w.First)...)
		}
		for _, pid := range pids {
			for _, tid := range threadsOf(pid) {
				err := ptrace(unix.PTRACE_SEIZE, tid, traceOptions)
				if err != nil && len(w.processOf) == 0 {
					return fmt.Errorf("ptrace of process %d: %w", pid, err)
				} else if err != nil { // it is traced already, or has ended
					continue
				}
				if more, w.processOf[tid] = true, pid; pid == w.First {
					_ = ptrace(unix.PTRACE_INTERRUPT, tid, 0) // tracing of system calls begins at a stop
				}
			}
		}
	}
	return nil
}

// handle resumes a thread, or holds it and says how it was about to fail.
func (w *exitWatcher) handle(stop traceStop) *ExitWatchReport {
	if stop.ended {
		delete(w.processOf, stop.tid)
		return nil
	}
	pid := w.identify(stop.tid)
	if w.tracesShim && stop.event == unix.PTRACE_EVENT_EXEC {
		w.detachShim()
	}
	if how, withheld := w.postpone(stop, pid); how != "" {
		failure := fmt.Sprintf("process %d (%s) is about to %s", pid, readThreadStatus(pid).field("Name"), how)
		return &ExitWatchReport{Failure: failure, Signal: withheld, PID: pid, TID: stop.tid}
	}
	request := unix.PTRACE_CONT
	if stop.event == unix.PTRACE_EVENT_STOP && stop.signal != unix.SIGTRAP {
		request = unix.PTRACE_LISTEN // it stays stopped until SIGCONT
	} else if pid == w.First && canRepeatSyscall {
		request = unix.PTRACE_SYSCALL
	}
	_ = ptrace(request, stop.tid, uintptr(stop.delivers()))
	return nil
}

func (w *exitWatcher) identify(tid int) (pid int) {
	if pid = w.processOf[tid]; pid == 0 {
		pid = int(readThreadStatus(tid).number("Tgid", 10))
		w.processOf[tid] = pid
	}
	if w.First == 0 && pid != w.Shim {
		w.First = pid
	}
	return pid
}

// detachShim is called once the shim's child runs its own program. Until then one thread waits in vfork.
func (w *exitWatcher) detachShim() {
	for w.tracesShim {
		w.tracesShim = false
		for _, tid := range threadsOf(w.Shim) {
			if ptrace(unix.PTRACE_INTERRUPT, tid, 0) == nil &&
				ptrace(unix.PTRACE_DETACH, tid, uintptr(awaitThread(tid).delivers())) == nil {
				w.tracesShim = true // it may have started a thread
			}
		}
	}
}

// postpone finds out whether a thread is about to fail. If so, the thread must be detached without a signal. It fails
// in the same way when it next runs, provided that it is sent the withheld signal.
func (w *exitWatcher) postpone(stop traceStop, pid int) (how string, withheld unix.Signal) {
	switch tid, signal := stop.tid, stop.delivers(); {
	case w.tracesShim:
	case stop.signal == syscallTrap:
		if status := exitStatusAtEntry(tid); status != 0 && repeatSyscall(tid) == nil {
			how = fmt.Sprintf("exit with status %d", status)
		}
	case signal != 0 && w.isFatal(signal, pid):
		how = fmt.Sprintf("end by signal %d (%s)", signal, unix.SignalName(signal))
		if !slices.Contains(faultSignals, signal) || !raisedByInstruction(tid) {
			withheld = signal
		}
	}
	return how, withheld
}

// isFatal counts only crashes for processes other than the first: scripts end their children with signals all the time.
func (w *exitWatcher) isFatal(signal unix.Signal, pid int) bool {
	crash := signal == unix.SIGABRT || slices.Contains(faultSignals, signal)
	if slices.Contains(harmlessSignals, signal) || pid != w.First && !crash {
		return false
	}
	status := readThreadStatus(pid)
	if !crash && strings.HasSuffix(status.field("NSpid"), "\t1") { // the kernel discards it for process 1
		return false
	}
	return (status.number("SigCgt", 16)|status.number("SigIgn", 16))&(1<<(signal-1)) == 0
}

// detachFailing is called when the task is frozen. Other threads may have been about to fail before that.
func (w *exitWatcher) detachFailing(first int) {
	_ = ptrace(unix.PTRACE_DETACH, first, 0)
	for tid, pid := range w.processOf {
		stop, _ := awaitStop(tid, unix.WNOHANG)
		if how, withheld := w.postpone(stop, pid); how != "" {
			_ = unix.Tgkill(pid, tid, withheld) // for a traced thread the kernel only queues it
			_ = ptrace(unix.PTRACE_DETACH, tid, 0)
		}
	}
}
