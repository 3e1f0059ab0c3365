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

// tellAgain repeats the last report after an OOM kill. If there was none, the task's readiness is not known yet, and
// the first one will follow.
func (t *task) tellAgain() {
	t.telling.Lock()
	defer t.telling.Unlock()
	if t.told != nil {
		t.tellRunningLocked()
	}
}

func (t *task) tellRunningLocked() {
	p, reason := t.process, t.told.reason
	if watcher, ok := p.(oomWatcher); ok {
		reason = driver.JoinNotes(reason, watcher.OOMNote())
	}
	t.tell(&work.Outcome{
		What: work.Outcome_RUNNING, Ready: t.told.ready, Pid: uint32(p.PID()), Reason: reason,
		Ports: slices.Concat(p.Task().Ports, t.imagePorts), Gpus: p.Task().GPUs,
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
