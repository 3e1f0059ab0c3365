package driver

import (
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/unpacked"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/span"
	"missingos/srv/dc/suspend"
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
	*berth
	driver    *Driver
	name, dir string
	trace     *span.Task
	adopted   bool
	links     []diskLink
	images    unpacked.Holder
	program   string // see processFor

	programStates   atomic.Pointer[shim.ProgramStates]
	programsChanged chan struct{}

	started, done, wrote chan struct{}
	pid, cpuMicros       atomic.Int64
	aborted, silent      atomic.Bool
	exit                 *shim.Exit // set before done is closed

	freezer   freezer
	timers    *suspend.Timers
	exitWatch exitWatch
	oom       oomState
	peers     atomic.Pointer[work.Peers]
	newPeers  chan struct{}

	hasSessions, hasDebugger atomic.Bool // its shim can run sessions; one of them is a debugger
	sessions                 atomic.Int32
	forwards                 atomic.Int32

	mu               sync.Mutex // held across an order, which must not reach the next task
	touched, vacated bool
	deadline         time.Duration // of its lease, as far as this daemon has ordered it
}

func (d *Driver) newProcess(name string) *Process {
	return &Process{
		berth: &berth{}, driver: d, name: name, dir: d.dir(name), started: make(chan struct{}), done: make(chan struct{}), wrote: make(chan struct{}, 1),
		timers: suspend.New(), oom: oomState{killed: make(chan struct{})}, newPeers: make(chan struct{}, 1),
		programsChanged: make(chan struct{}, 1),
	}
}

// Adopted tells whether an earlier daemon has started the task.
func (p *Process) Adopted() bool { return p.adopted }

// Task is what was started; nil if a crash has left no record of it.
func (p *Process) Task() *Task { return p.record.Task }

// Note says which of the task's limits, and which settings of its image, do not hold here.
func (p *Process) Note() string {
	if p.record.Task == nil { // its record was lost
		return p.record.Note
	}
	return JoinNotes(p.record.Task.ImageNote, p.record.Note)
}

// Started is closed once the task's first process runs; never, if it cannot.
func (p *Process) Started() <-chan struct{} { return p.started }

// Done is closed once nothing of the task runs any more.
func (p *Process) Done() <-chan struct{} { return p.done }

// Wrote holds a token when there may be new output.
func (p *Process) Wrote() <-chan struct{} { return p.wrote }

// PID is the first process of the task's command, once that has started.
func (p *Process) PID() int { return int(p.pid.Load()) }

// Exit tells how the task ended, once it is Done. It turns to shim.Lost if changes of the task are lost afterwards.
func (p *Process) Exit() shim.Exit { return p.withLoss(*p.exit) }

// Order passes an order to the shim. One that does not listen is killed, and its task with it.
func (p *Process) Order(o shim.Order) {
	if o.Deadline != 0 {
		p.freezer.released.Store(true)
		chans.Wake(p.driver.accounts.renewed)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.vacated {
		p.noteLeaseLocked(o)
		_ = p.send(o)
	}
}

// Abort kills the task without asking its shim, which may have been stopped.
func (p *Process) Abort() {
	if !p.touch() {
		return
	}
	if !p.Sandbox && p.Group.V2 == "" && len(p.pids()) > 0 { // only the shim's life keeps its descendants together
		p.aborted.Store(true)
		shim.KillAll(p.pids)
	}
	p.killShim()
	_ = set(p.Group.V2, "cgroup.kill", 1)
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

// hear takes in news until the task has ended or the connection has. It tells whether the shim waits for another task.
func (p *Process) hear() (vacant bool) {
	defer p.measureEnd()
	for started := false; p.conn != nil; {
		var n shim.News
		if _, err := p.conn.Receive(&n); err != nil {
			break
		}
		p.hearOfPrograms(&n)
		if n.Started && !started {
			p.hasSessions.Store(n.Sessions)
			p.pid.Store(int64(n.PID))
			close(p.started)
			started = true
			p.freezeStarted()
		}
		if p.exit = n.Exit; n.Exit != nil {
			p.silent.Store(n.Silent)
			return n.Vacant
		}
		for range n.ImagesWanted {
			p.driver.follows.Go(p.serveStepImage)
		}
		chans.Wake(p.wrote)
		p.announce(func(e Extension) func(*Process) { return e.Wrote })
	}
	return false
}

// inquire finds out how the task ended, when its shim has gone.
func (p *Process) inquire() {
	if p.exit == nil && readJSON(p.path(shim.ExitFile), &p.exit) != nil {
		p.exit = &shim.Exit{Code: 128 + int(unix.SIGKILL), Cause: shim.Lost, Reason: shimKilled}
	}
	if p.aborted.Load() && p.exit.Cause == shim.Itself && p.exit.Code != 0 { // the shim saw it die first
		p.exit.Cause = shim.Lost
	}
	p.addOOMToExit()
}

// bury makes sure that nothing runs any more: an end that is none is never reported.
func (p *Process) bury() bool {
	for _, pid := range p.firstPIDs() {
		if pid > 1 && !p.Sandbox && p.exit.Cause == shim.Lost && len(p.Group.dirs()) == 0 {
			// That is all that can be found without a shim. The id of a process group is not reused while it has
			// members.
			_ = unix.Kill(-pid, unix.SIGKILL)
		}
	}
	backoff := retry.Backoff{First: time.Millisecond, Max: time.Minute}
	for !p.Group.destroy() {
		wait := backoff.Next()
		if wait > 10*time.Second {
			p.driver.cfg.Log.Error("processes of a task are still alive after SIGKILL", "task", p.name)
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
	Log    LogProgress              `json:",omitzero"`
}

// LogProgress lets the next daemon tell from the job's log whether an append has happened.
type LogProgress struct {
	From, Bytes int64                    // from that offset on, the log has so many bytes of the task's lines
	Adding      int64                    // the size of the append that is under way, or 0
	UpTo        [len(shim.Streams)]int64 // Progress.Logged after it
	Gap         bool                     // the log has yet to say that lines may be missing
}

// progressBytes is more than any Progress takes.
const progressBytes = 320

// Progress reads what SaveProgress has left.
func (p *Process) Progress() (saved Progress) {
	_ = readJSON(p.path(progressFile), &saved)
	return saved
}

// SaveProgress does what it can. Each record has the same size, so the file is never cut.
func (p *Process) SaveProgress(now Progress) {
	if f, err := os.OpenFile(p.path(progressFile), os.O_WRONLY|os.O_CREATE, 0o600); err == nil {
		text, _ := json.Marshal(now)
		_, _ = fmt.Fprintf(f, "%-*s\n", progressBytes, text)
		f.Close()
	}
}

// Sealed notes that the task's output is safe elsewhere.
func (p *Process) Sealed() { _ = os.WriteFile(p.path(sealedFile), nil, 0o600) }
