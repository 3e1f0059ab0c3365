package agent

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

// This file checks the sidecars of a task, and adds its programs to what is reported (docs/design/sidecars.md).

// A programRunner is a Process that runs the programs of before and sidecars, as [driver.Process] does.
type programRunner interface {
	ProgramStates() *shim.ProgramStates
	ProgramsChanged() <-chan struct{}
}

// A sidecarRun is one run of a sidecar, from a start to an end.
type sidecarRun struct {
	pid, restarts int
	stopChecks    context.CancelFunc
	health        *running // nil while this daemon does not know it, after it has taken the task over
}

// runner returns nil for a task without programs.
func (t *task) runner() programRunner {
	r, ok := t.process.(programRunner)
	if !ok || t.process.Task() == nil || len(t.process.Task().Spec.Programs) == 0 {
		return nil
	}
	return r
}

// programsChanged is nil for a task without programs.
func (t *task) programsChanged() <-chan struct{} {
	if r := t.runner(); r != nil {
		return r.ProgramsChanged()
	}
	return nil
}

// followPrograms begins and ends the checks of sidecars as those start and end. adopted says that they may have been
// ready under an earlier daemon.
func (t *task) followPrograms(ctx context.Context, checks *sync.WaitGroup, adopted bool) {
	t.telling.Lock()
	defer t.telling.Unlock()
	spec := t.process.Task().Spec
	if t.programs = t.runner().ProgramStates(); t.programs == nil {
		return
	}
	if t.sidecars == nil {
		t.sidecars = make([]*sidecarRun, len(spec.Programs))
	}
	for i, program := range spec.Programs {
		state, run := t.programs.Each[i], t.sidecars[i]
		if run != nil && (state.PID != run.pid || state.Restarts != run.restarts) {
			run.stopChecks()
			t.sidecars[i] = nil
		}
		if t.sidecars[i] == nil && program.Sidecar && state.Phase == shim.ProgramRunning {
			t.sidecars[i] = t.checkSidecar(ctx, checks, program, state, adopted)
		}
	}
}

func (t *task) checkSidecar(ctx context.Context, checks *sync.WaitGroup, program *jobspec.Program,
	state shim.ProgramState, adopted bool,
) *sidecarRun {
	run := &sidecarRun{pid: state.PID, restarts: state.Restarts}
	ctx, run.stopChecks = context.WithCancel(ctx)
	health, live := &program.Own.Health, &program.Own.Live
	report := func(ready bool, reason string) {
		t.telling.Lock()
		defer t.telling.Unlock()
		if ctx.Err() == nil {
			run.health = &running{ready, reason}
			t.tellRunningLocked()
		}
	}
	if !health.Wanted() || !t.process.Task().Spec.Kind.Endless() {
		run.health = &running{ready: true}
	} else {
		if !adopted {
			run.health = &running{}
		}
		checks.Go(func() { t.checkReady(ctx, program.Name, health, report) })
	}
	if live.Wanted() {
		checks.Go(func() {
			t.checkAlive(ctx, program.Name, live, func(reason string) {
				report(false, reason)
				run.stopChecks()
				t.process.Order(shim.Order{Fail: reason, Program: program.Name})
			})
		})
	}
	return run
}

// withProgramsLocked returns the state of the whole task, given that of its command. Either is nil while it is unknown.
func (t *task) withProgramsLocked(command *running) *running {
	if t.programs == nil {
		return command
	}
	var hindrance string
	known := command != nil
	for i, program := range t.process.Task().Spec.Programs {
		switch state, run := t.programs.Each[i], t.sidecars[i]; {
		case hindrance != "" || state.Phase == shim.ProgramSucceeded:
		case t.programs.Ending:
			hindrance = "it is ending"
		case state.Phase == shim.ProgramWaiting:
			hindrance = fmt.Sprintf("%v is starting", program)
		case !program.Sidecar:
			hindrance = fmt.Sprintf("%v is running", program)
		case run == nil:
			hindrance = fmt.Sprintf("%v has ended: %s", program, state.Reason)
		case run.health == nil:
			known = false
		case !run.health.ready:
			hindrance = fmt.Sprintf("%v: %s", program, cmp.Or(run.health.reason, "not ready yet"))
		}
	}
	switch {
	case hindrance != "" || t.programs.Ending:
		return &running{reason: driver.JoinNotes(hindrance, cmp.Or(command, &running{}).reason)}
	case known || command != nil && !command.ready:
		return command
	}
	return nil
}

// reportProgramsLocked gives the programs for an outcome.
func (t *task) reportProgramsLocked() (all []*work.Program) {
	if t.programs == nil {
		return nil
	}
	for i, program := range t.process.Task().Spec.Programs {
		state := t.programs.Each[i]
		report := &work.Program{
			Name: program.Name, Sidecar: program.Sidecar, State: work.Program_State(state.Phase),
			Pid: uint32(state.PID), Restarts: uint32(state.Restarts), Reason: state.Reason,
		}
		if t.sidecars != nil && t.sidecars[i] != nil && t.sidecars[i].health != nil {
			health := t.sidecars[i].health
			report.Ready, report.Reason = health.ready, cmp.Or(health.reason, report.Reason)
		}
		report.Reason = strings.ToValidUTF8(report.Reason, "?")
		all = append(all, report)
	}
	return all
}

// endedPrograms gives the programs of a task that has ended. If its shim was killed, some had not ended before.
func (t *task) endedPrograms() []*work.Program {
	r := t.runner()
	if r == nil {
		return nil
	}
	t.telling.Lock()
	defer t.telling.Unlock()
	t.programs, t.sidecars = r.ProgramStates(), nil
	all := t.reportProgramsLocked()
	for _, p := range all {
		if p.State == work.Program_RUNNING || p.State == work.Program_RESTARTING {
			p.State, p.Pid = work.Program_STOPPED, 0
		}
	}
	return all
}
