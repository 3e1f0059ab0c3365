package driver

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/inspect"
)

const (
	stopsFile = "stops" // in a task's directory, while a debugger is attached
	stopPoll  = 5 * time.Millisecond
	stopWait  = 10 * time.Second
)

// A stopper keeps a task still with SIGSTOP, because gdb and Delve hang on a process in a frozen cgroup. The exported
// fields are saved in stopsFile before each SIGSTOP, so that the next daemon can undo it.
type stopper struct {
	Frozen  bool  // the job is
	Stopped []int // the processes that are owed a SIGCONT
	Target  inspect.Target
	Traps   inspect.Traps // that the target had before; nil if there is nothing to compare with

	task   *Process
	always bool // the target is stopped also while the job runs
}

// follow stops all processes while the job is frozen. Its calls do not overlap.
func (s *stopper) follow(frozen bool) {
	s.Frozen = frozen
	wanted := func(pid int) bool { return frozen || s.always && pid == s.Target.PID }
	s.resume(wanted)
	for range 2 { // one may have forked meanwhile
		before := len(s.Stopped)
		for _, d := range s.task.debuggees() {
			if wanted(d.pid) && !slices.Contains(s.Stopped, d.pid) && s.owns(d.pid) {
				s.Stopped = append(s.Stopped, d.pid)
			}
		}
		_ = writeJSON(s.task.path(stopsFile), s) // a full disk must not prevent debugging
		for _, pid := range s.Stopped[before:] {
			_ = unix.Kill(pid, unix.SIGSTOP)
		}
	}
}

// owns is false for a process that its user has stopped.
func (s *stopper) owns(pid int) bool {
	return s.frozenBySignal() || !strings.HasPrefix(statusField(pid, "State"), "T")
}

func (s *stopper) frozenBySignal() bool { return s.Frozen && s.task.Group.V2 == "" }

// resume sends SIGCONT, which also discards a SIGSTOP that a killed debugger has left pending.
func (s *stopper) resume(except func(pid int) bool) {
	for _, pid := range s.task.pids() {
		if slices.Contains(s.Stopped, pid) && !except(pid) {
			_ = unix.Kill(pid, unix.SIGCONT)
		}
	}
	s.Stopped = slices.DeleteFunc(s.Stopped, func(pid int) bool { return !except(pid) })
}

// finish is called when the freezer holds the task again, if it is to.
func (s *stopper) finish() {
	s.removeBreakpoints()
	s.resume(func(int) bool { return s.frozenBySignal() })
	_ = os.Remove(s.task.path(stopsFile))
}

func (s *stopper) removeBreakpoints() {
	if s.Traps == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), stopWait)
	defer cancel()
	if err := inspect.RemoveTraps(ctx, s.Target, s.Traps); err != nil {
		s.task.driver.cfg.Log.Warn("a debugger's breakpoints may be left in a task", "task", s.task.name, "err", err)
	}
	s.Traps = nil
}

// undoStops finishes the stopper of a daemon that has ended while a debugger was attached.
func (p *Process) undoStops() {
	if s := (&stopper{task: p}); readJSON(p.path(stopsFile), s) == nil {
		if s.Frozen {
			p.setFrozen(true)
		}
		s.finish()
	}
}

// awaitStop waits until all threads of a process have stopped. One that waits in /dc does so only after the mount has
// answered its request, and it must not be traced before, or the mount cannot restart its call.
func awaitStop(ctx context.Context, pid int) error {
	for end := time.Now().Add(stopWait); ; time.Sleep(stopPoll) {
		if err := checkStopped(pid); err == nil || ctx.Err() != nil || time.Now().After(end) {
			return err
		}
	}
}

func checkStopped(pid int) error {
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	for _, t := range threads {
		tid, _ := strconv.Atoi(t.Name())
		if state := statusField(tid, "State"); state != "" && state[0] != 'T' && state[0] != 'Z' {
			return fmt.Errorf("its thread %d stays in state %s; see dcctl debug stacks", tid, state)
		}
	}
	return nil
}
