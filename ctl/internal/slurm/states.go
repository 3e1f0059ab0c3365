package slurm

import (
	"cmp"
	"slices"
	"time"

	"missingos/srv/dc/work"
)

// A state is the name of a job's state in Slurm.
type state string

// The states that jobs have here.
const (
	pending     state = "PENDING"
	running     state = "RUNNING"
	suspended   state = "SUSPENDED"
	completing  state = "COMPLETING"
	completed   state = "COMPLETED"
	failed      state = "FAILED"
	cancelled   state = "CANCELLED"
	timeout     state = "TIMEOUT"
	outOfMemory state = "OUT_OF_MEMORY"
	nodeFail    state = "NODE_FAIL"
)

// onNodes tells whether a job in the state has resources.
func (s state) onNodes() bool { return s == running || s == suspended || s == completing }

func (s state) ended() bool { return s != pending && !s.onNodes() }

// newJob works out the elements of a job from the records of its tasks.
func newJob(b *work.BatchJob) *job {
	j := &job{BatchJob: b, elements: make([]element, b.Count)}
	spec, records := j.spec(), b.Tasks
	waiting := j.pendingReason()
	for task := range b.Count {
		el := &j.elements[task]
		*el = element{job: j, task: task, index: spec.Index(task), rawID: b.ID, state: pending}
		if task < b.IDs {
			el.rawID += uint64(task)
		}
		if len(records) > 0 && records[0].Task == task {
			el.setTask(&records[0])
			records = records[1:]
		} else if j.stopping() {
			el.state, el.endMs = cancelled, b.EndedMs
		}
		if el.state == pending {
			el.reason = waiting
		}
	}
	if b.Array == nil && b.Count > 1 {
		j.elements = []element{j.joinTasks()}
	}
	return j
}

// beginTime is the reason of a job that waits for the time of --begin.
const beginTime = "BeginTime"

// expectedStartMs is 0 if the start is not known.
func (el *element) expectedStartMs() int64 {
	if el.reason == beginTime {
		return el.job.BeginMs
	}
	return el.startMs
}

func (j *job) pendingReason() string {
	active := 0
	for _, t := range j.Tasks {
		if t.State == work.Word(work.Task_PLACED) || t.State == work.Word(work.Task_RUNNING) {
			active++
		}
	}
	switch {
	case j.Paused:
		return "JobHeldUser"
	case j.Phase == work.Word(work.Job_WAITING):
		return "Dependency"
	case j.BeginMs > time.Now().UnixMilli():
		return beginTime
	case j.Array != nil && j.Array.Parallel > 0 && active >= j.Array.Parallel:
		return "JobArrayTaskLimit"
	}
	return "Resources"
}

func (el *element) setTask(t *work.BatchTask) {
	if t.State == work.Word(work.Task_PENDING) {
		el.restarts = t.Attempt
		return
	}
	el.state, el.reason = taskState(t, el.job.Paused)
	if el.startMs, el.endMs = t.PlacedMs, t.EndedMs; t.Attempt > 0 {
		el.nodes, el.restarts = []string{t.Node}, t.Attempt-1
		if el.gpus = make([][]uint32, 1); t.GPUs != nil {
			el.gpus[0] = *t.GPUs
		}
	}
	el.usage = t.Usage
	if t.Exit != nil {
		el.exit = *t.Exit
	}
}

// taskState returns the state of a task that is not pending, and the reason for a failure.
func taskState(t *work.BatchTask, paused bool) (_ state, reason string) {
	hasFailed := t.State == work.Word(work.Task_FAILED)
	switch {
	case t.State == work.Word(work.Task_SUCCEEDED):
		return completed, ""
	case t.State == work.Word(work.Task_STOPPED):
		return cancelled, ""
	case hasFailed && t.Lost:
		return nodeFail, "NodeDown"
	case hasFailed && t.TimedOut:
		return timeout, "TimeLimit"
	case hasFailed && t.OutOfMemory:
		return outOfMemory, "OutOfMemory"
	case hasFailed:
		return failed, "NonZeroExitCode"
	case t.Ending:
		return completing, ""
	case paused:
		return suspended, ""
	}
	return running, ""
}

// joinTasks returns the one element of a job of several nodes, whose elements are still those of its tasks. Task 0 runs
// the script, so it decides unless only another task has failed.
func (j *job) joinTasks() element {
	whole := j.elements[0]
	whole.nodes, whole.gpus, whole.usage = nil, nil, work.BatchUsage{}
	for _, el := range j.elements {
		whole.nodes, whole.startMs = append(whole.nodes, el.nodes...), cmp.Or(whole.startMs, el.startMs)
		whole.gpus = append(whole.gpus, el.gpus...)
		whole.usage.UserMicros += el.usage.UserMicros
		whole.usage.SystemMicros += el.usage.SystemMicros
		whole.usage.MaxRSSBytes = max(whole.usage.MaxRSSBytes, el.usage.MaxRSSBytes)
	}
	broken := slices.IndexFunc(j.elements, func(el element) bool { return el.state.ended() && el.reason != "" })
	placed := slices.ContainsFunc(j.elements, func(el element) bool { return el.state.onNodes() })
	switch {
	case j.ended():
		whole.endMs = j.EndedMs
		if broken > 0 {
			el := &j.elements[broken]
			whole.state, whole.reason, whole.exit = el.state, el.reason, el.exit
		}
	case whole.state.ended(), whole.state == pending && placed:
		whole.state, whole.reason, whole.endMs, whole.exit = completing, "", 0, 0
	}
	return whole
}
