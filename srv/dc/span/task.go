package span

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A Task is one attempt of a task, the root span of its trace. The exported fields do not change after
// [Recorder.StartTask].
type Task struct {
	Trace      ID
	ID, Parent uint64
	Job        string
	Number     uint32
	Attempt    uint32
	UID        uint32
	// Shim is the pid of the task's shim if the task uses the node's own mount. The operations of that process's
	// descendants are then the task's.
	Shim  uint32
	Start Time

	end     atomic.Int64 // a Time; zero while it runs
	ops     atomic.Uint64
	slowest atomic.Pointer[slowestOps] // a pointer keeps Task comparable
}

// Ops returns how many operations the task has made.
func (t *Task) Ops() uint64 { return t.ops.Load() }

// Took returns for how long the task ran, or has run at now.
func (t *Task) Took(now Time) (took time.Duration, ended bool) {
	if end := Time(t.end.Load()); end != 0 {
		now, ended = end, true
	}
	return time.Duration(now - t.Start), ended
}

type tasks struct {
	ended  ring[*Task]
	onEnd  atomic.Pointer[func(*Task)]
	byShim sync.Map     // uint32 to *Task
	shims  atomic.Int64 // running tasks that have a Shim

	mu      sync.Mutex
	running map[*Task]bool
	whole   []*Task // that have ended and still keep all their slowest operations, oldest first
}

// StartTask records that t runs: since t.Start, or from now if that is zero.
func (r *Recorder) StartTask(t *Task) {
	if r == nil {
		return
	}
	if t.Start == 0 {
		t.Start = r.Elapsed()
	}
	if t.Shim != 0 {
		r.tasks.byShim.Store(t.Shim, t)
		r.tasks.shims.Add(1)
	}
	r.tasks.mu.Lock()
	defer r.tasks.mu.Unlock()
	if r.tasks.running == nil {
		r.tasks.running = map[*Task]bool{}
	}
	r.tasks.running[t] = true
}

// EndTask records that t has ended. t may be nil, or have ended before.
func (r *Recorder) EndTask(t *Task) {
	if r == nil || t == nil || !t.end.CompareAndSwap(0, int64(max(1, r.Elapsed()))) {
		return
	}
	if t.Shim != 0 {
		r.tasks.byShim.CompareAndDelete(t.Shim, t)
		r.tasks.shims.Add(-1)
	}
	r.tasks.ended.add(t.ID, &t)
	if onEnd := r.tasks.onEnd.Load(); onEnd != nil && r.On() {
		(*onEnd)(t)
	}
	r.tasks.mu.Lock()
	defer r.tasks.mu.Unlock()
	delete(r.tasks.running, t)
	if r.tasks.whole = append(r.tasks.whole, t); len(r.tasks.whole) > MaxWholeTasks {
		r.tasks.whole[0].slowestOps().trim()
		r.tasks.whole = slices.Delete(r.tasks.whole, 0, 1)
	}
}

// OnTaskEnd names a function that is told of each task that ends. It must not block.
func (r *Recorder) OnTaskEnd(tell func(*Task)) { r.tasks.onEnd.Store(&tell) }

// Tasks returns the running and recently ended tasks that match. match must not block.
func (r *Recorder) Tasks(match func(*Task) bool) (found []*Task) {
	seen := map[*Task]bool{}
	r.tasks.mu.Lock()
	for t := range r.tasks.running {
		if match(t) {
			found, seen[t] = append(found, t), true
		}
	}
	r.tasks.mu.Unlock()
	return r.tasks.ended.find(found, func(t **Task) bool { return !seen[*t] && match(*t) })
}

// HasHostTasks tells whether a running task uses the node's own mount.
func (r *Recorder) HasHostTasks() bool { return r.tasks.shims.Load() > 0 }

// TaskOf returns the task that a process on the node's own mount belongs to; nil if there is none.
func (r *Recorder) TaskOf(p *Process) *Task {
	if p == nil || !r.HasHostTasks() {
		return nil
	}
	for _, pid := range p.Ancestors {
		if t, ok := r.tasks.byShim.Load(pid); ok {
			return t.(*Task)
		}
	}
	return nil
}
