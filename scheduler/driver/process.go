package driver

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/work"
)

// What the daemon keeps in a task's directory, beside the shim's files.
const (
	socketFile   = "socket"
	identityFile = "shim"
	treeFile     = "tree"
	progressFile = "progress"
	sealedFile   = "sealed"
)

// A Process is a task that was started, by this daemon or an earlier one.
type Process struct {
	record
	driver    *Driver
	name, dir string
	shim      identity
	pidfd     *os.File   // of the shim; nil if it had ended before this daemon knew it
	conn      *shim.Conn // likewise
	closeTree func() []byte

	started, done, wrote chan struct{}
	pid                  atomic.Int64
	tied                 atomic.Bool
	exit                 *shim.Exit // set before done is closed
}

func (d *Driver) newProcess(name string) *Process {
	return &Process{
		driver: d, name: name, dir: d.dir(name), started: make(chan struct{}), done: make(chan struct{}), wrote: make(chan struct{}, 1),
	}
}

// Task is what was started; nil if a crash has left no record of it.
func (p *Process) Task() *Task { return p.record.Task }

// Note says which of the task's limits are not enforced here.
func (p *Process) Note() string { return p.record.Note }

// Started is closed once the task's first process runs; never, if it cannot.
func (p *Process) Started() <-chan struct{} { return p.started }

// Done is closed once nothing of the task runs any more.
func (p *Process) Done() <-chan struct{} { return p.done }

// Wrote holds a token when there may be new output.
func (p *Process) Wrote() <-chan struct{} { return p.wrote }

// PID is the task's first process, once it has started.
func (p *Process) PID() int { return int(p.pid.Load()) }

// Exit tells how the task ended, once it is Done.
func (p *Process) Exit() shim.Exit { return *p.exit }

// Order passes an order to the shim. One that does not listen is killed, and its task with it.
func (p *Process) Order(o shim.Order) { _ = p.order(o) }

func (p *Process) order(o shim.Order) error {
	if p.conn == nil {
		return os.ErrClosed
	}
	err := p.conn.Send(o)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		p.killShim()
	}
	return err
}

func (p *Process) tie(tied bool) error {
	p.tied.Store(tied)
	return p.order(shim.Order{Tied: &tied})
}

// Abort kills the task without asking its shim, which may have been stopped.
func (p *Process) Abort() {
	p.killShim()
	_ = set(p.Group.V2, "cgroup.kill", 1)
}

// Freeze stops all processes of the task, or lets them go on.
func (p *Process) Freeze(frozen bool) {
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

func (p *Process) pids() []int {
	switch {
	case p.Group.V2 != "":
		return members(p.Group.V2)
	case startTime(p.shim.PID) == p.shim.Start:
		return shim.Descendants(p.shim.PID)
	}
	return nil
}

func (p *Process) hold(pidfd int) {
	_ = unix.SetNonblock(pidfd, true)
	p.pidfd = os.NewFile(uintptr(pidfd), "shim")
}

func (p *Process) killShim() {
	if raw, err := p.pidfd.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.PidfdSendSignal(int(fd), unix.SIGKILL, nil, 0) })
	}
}

// detach hangs up, so that the shim kills a task that holds locks, and ends follow.
func (p *Process) detach() {
	if p.conn == nil {
		return
	}
	p.conn.Close()
	wait := time.Duration(0)
	if p.tied.Load() {
		wait = 3 * time.Second // its locks are given up only after that
	}
	_ = p.pidfd.SetReadDeadline(time.Now().Add(wait))
}

// follow sees the task to its end, or until the driver is closed.
func (p *Process) follow() {
	d := p.driver
	d.mu.Lock()
	d.live[p.name] = p
	d.mu.Unlock()
	d.follows.Go(func() {
		ended := p.hear()
		if p.closeTree != nil {
			if left := p.closeTree(); !ended {
				_ = os.WriteFile(p.path(treeFile), left, 0o600) // without it the task's open files are stale, as after a crash
			}
		}
		if ended && p.bury() {
			d.mu.Lock()
			delete(d.live, p.name)
			d.mu.Unlock()
			close(p.done)
		}
	})
}

// hear takes in news until the shim has gone (true) or is left alone.
func (p *Process) hear() (ended bool) {
	if p.pidfd == nil {
		return true
	}
	defer p.pidfd.Close()
	for started := false; p.conn != nil; {
		var n shim.News
		if _, err := p.conn.Receive(&n); err != nil {
			p.conn.Close()
			break
		}
		if n.Started && !started {
			p.pid.Store(int64(n.PID))
			close(p.started)
			started = true
		}
		if n.Exit != nil {
			p.exit = n.Exit
			continue
		}
		select {
		case p.wrote <- struct{}{}:
		default:
		}
	}
	raw, err := p.pidfd.SyscallConn()
	return err == nil && raw.Read(func(fd uintptr) bool {
		n, err := 0, error(unix.EINTR)
		for err == unix.EINTR {
			n, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		}
		if n > 0 {
			_ = unix.Waitid(unix.P_PIDFD, int(fd), nil, unix.WEXITED, nil) // if it is this daemon's child
		}
		return n > 0
	}) == nil
}

// bury finds out how the task ended and makes sure that it has: an end that is none is never reported.
func (p *Process) bury() bool {
	if p.exit == nil && readJSON(p.path(shim.ExitFile), &p.exit) != nil {
		p.exit = &shim.Exit{Code: 128 + int(unix.SIGKILL), Cause: shim.Lost, Reason: "its shim was killed, and the task with it"}
	}
	if t := p.Task(); t != nil && p.exit.Code != 0 && p.exit.Cause != shim.Ordered && p.Group.oom() {
		p.exit.Cause, p.exit.Reason = shim.Failed, fmt.Sprintf("it ran out of memory: its limit is %s", work.Memory.Format(t.Spec.Need[work.Memory]))
		_ = writeJSON(p.path(shim.ExitFile), p.exit)
	}
	if pid := p.PID(); pid > 1 && !p.Sandbox && p.exit.Cause == shim.Lost && len(p.Group.dirs()) == 0 {
		_ = unix.Kill(-pid, unix.SIGKILL) // all that can be found without a shim; the id of a process group is not reused while it has members
	}
	for wait := time.Millisecond; !p.Group.destroy(); wait = min(2*wait, time.Minute) {
		if wait > 10*time.Second {
			p.driver.cfg.Log.Error("processes of a task do not die", "task", p.name)
		}
		select {
		case <-time.After(wait):
		case <-p.driver.closing:
			return false
		}
	}
	return true
}

// Progress is what an agent must not do twice, even if its daemon is restarted.
type Progress struct {
	Signal uint64                   // serial of the last that was sent
	Logged [len(shim.Streams)]int64 // offsets up to which output is in the job's log
}

// Progress reads what SaveProgress has left.
func (p *Process) Progress() (saved Progress) {
	_ = readJSON(p.path(progressFile), &saved)
	return saved
}

// SaveProgress does what it can. The numbers only grow, so the file is never cut.
func (p *Process) SaveProgress(now Progress) {
	if f, err := os.OpenFile(p.path(progressFile), os.O_WRONLY|os.O_CREATE, 0o600); err == nil {
		_ = json.NewEncoder(f).Encode(now)
		f.Close()
	}
}

// Sealed notes that the task's output is safe elsewhere.
func (p *Process) Sealed() { _ = os.WriteFile(p.path(sealedFile), nil, 0o600) }
