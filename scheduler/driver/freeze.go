package driver

import (
	"sync"

	"golang.org/x/sys/unix"
)

// A freezer is the reasons for which a task is stopped.
type freezer struct {
	mu        sync.Mutex
	ordered   bool // its job is paused or frozen
	holds     int
	debuggers int
}

// Freeze stops all processes of the task, or lets them go on. It does not wait.
func (p *Process) Freeze(frozen bool) { p.changeFreezer(func(f *freezer) { f.ordered = frozen }) }

// Hold freezes the task, whatever its job does, until release is called. It does not wait.
func (p *Process) Hold() (release func()) {
	p.changeFreezer(func(f *freezer) { f.holds++ })
	return sync.OnceFunc(func() { p.changeFreezer(func(f *freezer) { f.holds-- }) })
}

// RunForDebugger lets the task run even if its job is frozen, and suspends its timers even if not, until end is called.
func (p *Process) RunForDebugger() (end func()) {
	p.changeFreezer(func(f *freezer) { f.debuggers++ })
	return sync.OnceFunc(func() { p.changeFreezer(func(f *freezer) { f.debuggers-- }) })
}

func (p *Process) changeFreezer(change func(*freezer)) {
	f := &p.freezer
	f.mu.Lock()
	defer f.mu.Unlock()
	if change(f); p.touch() {
		p.setFrozen((f.ordered || f.holds > 0) && f.debuggers == 0)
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
