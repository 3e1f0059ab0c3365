package shim

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
)

// This file has the life of a task of several programs (docs/design/sidecars.md).

const (
	// lastGrace is the least time that sidecars have to stop, also when the command has used up the grace period.
	lastGrace = 2 * time.Second
	// maxSidecarDelay bounds the wait before a restart. A run of that length resets the wait.
	maxSidecarDelay = time.Minute
	// maxStateReason keeps the states of all programs within maxMessageBytes, also if JSON escapes each character.
	maxStateReason = 110
)

// A supervisor starts and stops the programs of a task. It runs beside the shim's own loop, since its steps may block.
type supervisor struct {
	shim     *shim
	programs []*supervised
	stderr   *sharedOutput
	ending   atomic.Bool // see ProgramStates

	stopping chan struct{} // closed when the task is to stop
	graceEnd time.Time     // set before that

	mu     sync.Mutex
	states []ProgramState
	thawed chan struct{} // nil unless the task is frozen
}

// supervised is a Program with what lasts from one of its runs to the next.
type supervised struct {
	*Program
	index   int
	points  []string // of Volumes, in a sandbox without an image
	covered []string // those of them at which the other programs keep a file of the host
	mounts  int      // the namespace that has those, or 0
	current atomic.Pointer[instance]

	// Of a sidecar.
	restarts int           // is reported with the result of the start that it counts
	unwell   chan string   // holds the reason for which the daemon wants it restarted
	stopping chan struct{} // closed when it is to stop
	graceEnd time.Time     // set before that
	stopped  chan struct{}
}

func newSupervisor(s *shim) *supervisor {
	v := &supervisor{shim: s, stopping: make(chan struct{}), states: make([]ProgramState, len(s.Further))}
	v.stderr = &sharedOutput{keeper: keeper{dir: s.dir, stream: Streams[1], segment: s.SegmentBytes}, wrote: s.heard}
	for i := range s.Further {
		v.programs = append(v.programs, &supervised{
			Program: &s.Further[i], index: i,
			unwell: make(chan string, 1), stopping: make(chan struct{}), stopped: make(chan struct{}),
		})
	}
	return v
}

// live runs the programs of before, the sidecars and the command, and returns when all have ended.
func (v *supervisor) live() Exit {
	s := v.shim
	s.pumps.Add(1) // further ones are added until the last program has ended
	defer s.pumps.Done()
	if err := v.prepare(); err != nil {
		return cannot(err)
	}
	s.keepSyslog()
	s.started <- 0

	var sidecars []*supervised
	defer func() { v.stopSidecars(sidecars) }()
	for _, p := range v.programs {
		if v.awaitThaw(v.stopping); v.cancelled() {
			return Exit{Code: 128 + int(unix.SIGKILL)}
		}
		in, err := v.start(p)
		if err != nil {
			return v.fail(p, cannot(err))
		}
		if p.Sidecar {
			sidecars = append(sidecars, p)
			go v.keepRunning(p, in)
			continue
		}
		exit := v.await(in)
		switch {
		case v.cancelled():
			v.ended(p, ProgramStopped, exit.Reason)
			return exit
		case exit.Code != 0:
			return v.fail(p, exit)
		}
		v.ended(p, ProgramSucceeded, "")
		in.removeChanges()
	}
	if v.awaitThaw(v.stopping); v.cancelled() {
		return Exit{Code: 128 + int(unix.SIGKILL)}
	}
	return named("command", v.runCommand())
}

func (v *supervisor) cancelled() bool { return chans.Closed(v.stopping) || v.shim.forker.closed.Load() }

// suspend notes whether the task is frozen. v may be nil.
func (v *supervisor) suspend(frozen bool) {
	if v == nil {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if frozen && v.thawed == nil {
		v.thawed = make(chan struct{})
	} else if !frozen && v.thawed != nil {
		close(v.thawed)
		v.thawed = nil
	}
}

// awaitThaw comes before each start. A fork into a frozen cgroup would hold up debuggers, and without a cgroup the new
// program would run.
func (v *supervisor) awaitThaw(stopping <-chan struct{}) {
	v.mu.Lock()
	thawed := v.thawed
	v.mu.Unlock()
	if thawed != nil {
		select {
		case <-thawed:
		case <-stopping:
		}
	}
}

func named(title string, exit Exit) Exit {
	if exit.Reason != "" {
		exit.Reason = title + ": " + exit.Reason
	}
	return exit
}

// fail records that a program has failed the attempt.
func (v *supervisor) fail(p *supervised, exit Exit) Exit {
	v.ending.Store(true)
	v.ended(p, ProgramFailed, exit.Reason)
	return named(p.Title(), exit)
}

func (v *supervisor) runCommand() Exit {
	s := v.shim
	if err := s.command.start(); err != nil {
		return cannot(err)
	}
	s.hostPID.Store(s.onHost(s.command.pid()))
	s.started <- s.command.pid()
	return v.await(s.command)
}

// await returns when nothing is left of the command or of a program of before.
func (v *supervisor) await(in *instance) (exit Exit) {
	select {
	case ws := <-in.ended:
		exit = exitOf(ws)
	case <-v.stopping:
		exit = in.stop(v.graceEnd)
	}
	if in == v.shim.command {
		v.ending.Store(true)
		v.shim.nudge()
	}
	in.clear()
	return exit
}

// keepRunning starts a sidecar again whenever it ends, until it is to stop.
func (v *supervisor) keepRunning(p *supervised, in *instance) {
	defer close(p.stopped)
	backoff := retry.Backoff{First: p.Delay, Max: max(p.Delay, maxSidecarDelay)}
	var reason string
	for err := error(nil); ; in, err = v.start(p) {
		began := Now()
		if err != nil {
			reason = cannot(err).Reason
		} else {
			reason = v.awaitSidecar(p, in)
		}
		if v.ending.Load() || v.shim.forker.closed.Load() {
			break
		}
		if Now()-began >= maxSidecarDelay {
			backoff.Reset()
		}
		delay := backoff.Next()
		v.ended(p, ProgramRestarting, reason)
		v.stderr.note(p.Name, fmt.Sprintf("%s; it starts again in %v", reason, delay))
		in.removeChanges()
		select {
		case <-p.stopping:
		case <-time.After(delay):
		}
		if v.awaitThaw(p.stopping); v.ending.Load() {
			break
		}
		p.restarts++
	}
	v.ended(p, ProgramStopped, reason)
}

// awaitSidecar returns why a run has ended, when nothing is left of it.
func (v *supervisor) awaitSidecar(p *supervised, in *instance) (reason string) {
	defer in.clear()
	select {
	case ws := <-in.ended:
		if ws == 0 {
			return "exit status 0"
		}
		return exitOf(ws).Reason
	case reason = <-p.unwell:
		in.stop(time.Now().Add(v.shim.Grace))
		return reason
	case <-p.stopping:
		in.stop(p.graceEnd)
		return ""
	}
}

// stopSidecars stops one after the other, the last first. Those that are left when the grace period ends are stopped
// together.
func (v *supervisor) stopSidecars(sidecars []*supervised) {
	v.ending.Store(true)
	graceEnd := time.Now().Add(v.shim.Grace)
	if chans.Closed(v.stopping) {
		graceEnd = v.graceEnd
	}
	for _, p := range slices.Backward(sidecars) {
		p.graceEnd = graceEnd.Add(lastGrace)
		close(p.stopping)
		select {
		case <-p.stopped:
		case <-time.After(time.Until(graceEnd)):
		}
	}
	for _, p := range sidecars {
		select {
		case <-p.stopped:
		case <-time.After(time.Until(p.graceEnd) + killWait): // it hangs in the kernel, perhaps in its start
		}
	}
}

// start begins a run of a program. It returns the instance also with an error, and nothing is left of it then.
func (v *supervisor) start(p *supervised) (*instance, error) {
	select {
	case <-p.unwell: // that was meant for the last run
	default:
	}
	in := v.shim.newInstance(p)
	err := in.enter()
	if err == nil {
		p.current.Store(in)
		err = in.start()
	}
	if err != nil {
		in.clear()
		return in, err
	}
	pid := int(v.shim.onHost(in.pid()))
	v.update(p, func(state *ProgramState) {
		state.Phase, state.PID, state.Namespace = ProgramRunning, pid, in.namespace
	})
	return in, nil
}

func (v *supervisor) ended(p *supervised, phase Phase, reason string) {
	v.update(p, func(state *ProgramState) {
		*state = ProgramState{Phase: phase, Reason: fmt.Sprintf("%.*s", maxStateReason, reason)}
	})
}

func (v *supervisor) update(p *supervised, change func(*ProgramState)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	change(&v.states[p.index])
	v.states[p.index].Restarts = p.restarts
	v.shim.nudge()
}

// report returns nil for a task without a supervisor.
func (v *supervisor) report() *ProgramStates {
	if v == nil {
		return nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	return &ProgramStates{Each: slices.Clone(v.states), Ending: v.ending.Load()}
}

// stopPrograms is stop for a task with a supervisor. It runs in the shim's loop.
func (s *shim) stopPrograms(cause Cause, reason string) {
	v := s.supervisor
	if v.ending.Load() || s.grace != nil { // its result stands, and its sidecars have their deadline
		return
	}
	for _, p := range v.programs {
		if cause == Failed && !p.Sidecar && p.current.Load() != nil {
			reason = p.Title() + ": " + reason
		}
	}
	s.blame(cause, reason)
	v.graceEnd, s.grace = time.Now().Add(s.Grace), time.After(s.Grace+lastGrace)
	close(v.stopping)
}

// find returns the program of that name, or nil. v may be nil.
func (v *supervisor) find(name string) *supervised {
	if v == nil {
		return nil
	}
	if i := slices.IndexFunc(v.programs, func(p *supervised) bool { return p.Name == name }); i >= 0 {
		return v.programs[i]
	}
	return nil
}

// restart stops a sidecar that has failed its liveness check. It does not block.
func (v *supervisor) restart(name, reason string) {
	if p := v.find(name); p != nil {
		select {
		case p.unwell <- reason:
		default:
		}
	}
}
