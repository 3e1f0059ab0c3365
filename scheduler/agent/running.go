package agent

import (
	"slices"

	"missingos/scheduler/driver"
	"missingos/srv/dc/work"
)

// running is what is reported of a task that runs.
type running struct {
	ready  bool
	reason string
}

func (t *task) tellRunning(ready bool, reason string) {
	t.telling.Lock()
	defer t.telling.Unlock()
	t.told = &running{ready, reason}
	t.tellRunningLocked()
}

// tellAgain repeats the last report after an OOM kill, or a change among the programs.
func (t *task) tellAgain() {
	t.telling.Lock()
	defer t.telling.Unlock()
	t.tellRunningLocked()
}

// tellRunningLocked does nothing while the task's readiness is not known. A report follows when it is.
func (t *task) tellRunningLocked() {
	state := t.withProgramsLocked(t.told)
	if state == nil {
		return
	}
	p, reason := t.process, state.reason
	if watcher, ok := p.(oomWatcher); ok {
		reason = driver.JoinNotes(reason, watcher.OOMNote())
	}
	t.tell(&work.Outcome{
		What: work.Outcome_RUNNING, Ready: state.ready, Pid: uint32(p.PID()), Reason: reason,
		Ports: slices.Concat(p.Task().Ports, t.imagePorts), Gpus: p.Task().GPUs, Programs: t.reportProgramsLocked(),
	})
}

// An oomWatcher is a Process that knows of OOM kills, as [driver.Process] does.
type oomWatcher interface {
	OutOfMemory() <-chan struct{}
	OOMNote() string
}

// outOfMemory is closed after an OOM kill. It is nil if the task has no process.
func (t *task) outOfMemory() <-chan struct{} {
	if p, ok := t.process.(oomWatcher); ok {
		return p.OutOfMemory()
	}
	return nil
}
