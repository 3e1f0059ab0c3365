package driver

import (
	"bytes"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/suspend"
)

// A FreezeState tells how far a task has followed an order to freeze.
type FreezeState struct {
	Ordered  bool      // this node knows that its job is paused or frozen
	Frozen   bool      // none of its code runs
	Busy     bool      // it is frozen, but a system call of it is still at work
	Debugged bool      // it runs for a debugger
	Since    time.Time // zero if it is not frozen, has not begun, or was frozen by an earlier daemon
}

// A freezer is the reasons for which a task is stopped. Its lock comes before that of the Process.
type freezer struct {
	released atomic.Bool // the shim has been told to begin

	mu       sync.Mutex
	ordered  bool // its job is paused or frozen
	holds    int
	debugger func(frozen bool)
	applied  bool // this daemon has frozen or thawed the task
	frozen   bool
	since    time.Time
}

// A timedTree is a [Tree] that keeps timers for its task.
type timedTree interface{ SetTimers(*suspend.Timers) }

// Freeze stops all processes of the task and its timers, or lets them go on. It does not wait. A task that has not
// started is frozen when it has.
func (p *Process) Freeze(frozen bool) { p.changeFreezer(func(f *freezer) { f.ordered = frozen }) }

// Hold freezes the task, whatever its job does, until release is called. It does not wait for the task.
func (p *Process) Hold() (release func()) {
	held := awaitBriefly(func() { p.changeFreezer(func(f *freezer) { f.holds++ }) })
	return sync.OnceFunc(func() {
		awaitBriefly(func() {
			<-held
			p.changeFreezer(func(f *freezer) { f.holds-- })
		})
	})
}

// holdWait prevents a deadlock. A breakpoint calls Hold before it answers a request to /dc. With a debugger attached,
// Hold reads files of /proc that wait for an execve, which may be waiting for that answer.
const holdWait = time.Second

// awaitBriefly runs change, and lets it finish in the background after holdWait.
func awaitBriefly(change func()) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		change()
	}()
	select {
	case <-done:
	case <-time.After(holdWait):
	}
	return done
}

// RunForDebugger lets the task run even if its job is frozen, and suspends its timers even if not, until end is called.
// follow is told whether the task would be frozen, before it runs and at each change. There is one debugger at a time.
func (p *Process) RunForDebugger(follow func(frozen bool)) (end func()) {
	p.changeFreezer(func(f *freezer) { f.debugger = follow })
	return sync.OnceFunc(func() { p.changeFreezer(func(f *freezer) { f.debugger = nil }) })
}

// SuspendedSince tells whether the task was frozen or debugged at any time from then until now.
func (p *Process) SuspendedSince(then time.Time) bool { return p.timers.SuspendedSince(then) }

// HostTimers returns the timers of the task without a sandbox that a thread belongs to, or nil.
func (d *Driver) HostTimers(pid uint32) *suspend.Timers {
	if t := d.HostTask(pid, func(*Task) bool { return true }); t != nil {
		if p := d.process(t.Attempt.Name()); p != nil {
			return p.timers
		}
	}
	return nil
}

func (p *Process) changeFreezer(change func(*freezer)) {
	f := &p.freezer
	f.mu.Lock()
	defer f.mu.Unlock()
	change(f)
	select {
	case <-p.started:
		p.applyFreezerLocked()
	default: // a process that is forked into a frozen cgroup would not get as far as its program
	}
}

// freezeStarted does what was asked for before the task had started.
func (p *Process) freezeStarted() {
	f := &p.freezer
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ordered || f.holds > 0 || f.debugger != nil {
		p.applyFreezerLocked()
	}
}

func (p *Process) applyFreezerLocked() {
	if !p.touch() {
		return
	}
	f := &p.freezer
	stopped := f.ordered || f.holds > 0
	if f.debugger != nil {
		f.debugger(stopped)
		_ = set(p.Group.V2, "cgroup.freeze", 0)
		f.frozen = false
	} else {
		inherited := p.adopted && !f.applied && get(p.Group.V2, "cgroup.freeze", "") == 1
		if p.setFrozen(stopped); stopped && !f.frozen && f.since.IsZero() && !inherited {
			f.since = time.Now()
		}
		f.frozen, f.applied = stopped, true
	}
	if !stopped {
		f.since = time.Time{}
	}
	suspended := stopped || f.debugger != nil
	if p.timers.Suspend(suspended); p.Time > 0 || len(p.Further) > 0 {
		p.Order(shim.Order{Suspend: &suspended})
	}
}

func (p *Process) setFrozen(frozen bool) {
	state, signal := 0, unix.SIGCONT
	if frozen {
		state, signal = 1, unix.SIGSTOP
	}
	if set(p.Group.V2, "cgroup.freeze", state) == nil {
		return
	}
	for range 2 { // one may have forked meanwhile
		for _, pid := range p.pids() {
			_ = unix.Kill(pid, signal)
		}
	}
}

// FreezeState reads the state of the task's threads unless the kernel says that all are frozen.
func (p *Process) FreezeState() FreezeState {
	f := &p.freezer
	f.mu.Lock()
	s := FreezeState{Ordered: f.ordered, Frozen: f.frozen, Debugged: f.debugger != nil, Since: f.since}
	f.mu.Unlock()
	if !p.adopted && !f.released.Load() {
		s.Frozen = s.Ordered // its agent lets it begin after the thaw
	} else if s.Frozen && get(p.Group.V2, "cgroup.events", "frozen ") != 1 {
		s.Busy = p.activeThreads() > int(p.timers.Waiting.Load())
	}
	return s
}

// activeThreads counts the threads that run or are in an uninterruptible sleep. It reads their status and not their
// stat, which waits for an execve.
func (p *Process) activeThreads() (n int) {
	var buf [256]byte
	for _, pid := range p.pids() {
		files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
		for _, file := range files {
			status := shim.ReadSmall(file, buf[:])
			if bytes.Contains(status, []byte("\nState:\tR")) || bytes.Contains(status, []byte("\nState:\tD")) {
				n++
			}
		}
	}
	return n
}
