package address

import (
	"sync"

	"missingos/scheduler/driver"
)

// Tasks knows of which jobs this node runs a task that has not been told to stop. /dc/svc does not list a task that is
// about to stop, but nor one whose node has been silent for a moment, and only the first is a reason to move at once.
type Tasks struct {
	// Stopping is told the job of each task that has been told to stop, or has ended. It must not block.
	Stopping func(job string)

	mu    sync.Mutex
	byJob map[string]map[*driver.Process]bool
}

// Extension is to be added to the driver of a full member.
func (t *Tasks) Extension() driver.Extension {
	return driver.Extension{Began: t.add, Withdrawn: t.remove, Ended: t.remove}
}

func (t *Tasks) add(p *driver.Process) {
	t.mu.Lock()
	defer t.mu.Unlock()
	job := p.Task().Job
	if t.byJob == nil {
		t.byJob = map[string]map[*driver.Process]bool{}
	}
	if t.byJob[job] == nil {
		t.byJob[job] = map[*driver.Process]bool{}
	}
	t.byJob[job][p] = true
}

func (t *Tasks) remove(p *driver.Process) {
	job := p.Task().Job
	t.mu.Lock()
	delete(t.byJob[job], p)
	if len(t.byJob[job]) == 0 {
		delete(t.byJob, job)
	}
	t.mu.Unlock()
	t.Stopping(job)
}

func (t *Tasks) runs(job string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.byJob[job]) > 0
}
