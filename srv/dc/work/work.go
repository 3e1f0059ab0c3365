package work

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"
)

// A Change is the records that one command has written. Revisions count commands without gaps.
type Change struct {
	Revision uint64
	Nodes    []*Node
	Versions []*Version
	Jobs     []*Job
	Tasks    []*Tasks
	Locals   []*LocalVolume
	Disks    []*Volume // that have new holders
	Settings *Settings
	Litter   bool // there are jobs to be purged
}

// Word is a value of an enumeration as people see it.
func Word(v fmt.Stringer) string { return strings.ToLower(v.String()) }

// Endless tells whether tasks of the kind are started again whenever they end.
func (k Job_Kind) Endless() bool { return k == Job_SERVICE || k == Job_SYSTEM }

// PerNode tells whether jobs of the kind have one task a node, whose index is the node's id.
func (k Job_Kind) PerNode() bool { return k == Job_SYSTEM || k == Job_EACH }

// Ended tells whether nothing of the job runs or will.
func (j *Job) Ended() bool {
	return j.Phase == Job_SUCCEEDED || j.Phase == Job_FAILED || j.Phase == Job_STOPPED
}

// Active is how many of its tasks are on nodes.
func (j *Job) Active() (n uint32) {
	for _, tasks := range j.Placed {
		n += tasks
	}
	return n
}

// Finished is how many of its tasks will not run again.
func (j *Job) Finished() uint32 { return j.Succeeded + j.Failed + j.Stopped }

// Pending is how many of its tasks wait for a node.
func (j *Job) Pending() uint32 { return j.Count - min(j.Count, j.Active()+j.Finished()) }

// Uses tells whether a version is still needed.
func (j *Job) Uses(version uint32) bool {
	return version == j.Version || version == j.Effective || version == j.Stable || j.Placed[version] > 0
}

// Due tells whether a task, which is nil if it was never placed, has yet to run.
func (j *Job) Due(t *Task) bool {
	return t == nil || t.State == Task_PENDING || !t.Active() && t.Version != j.Effective
}

// Shown gives t with the state that follows from its job's. (Updating or stopping a job does not write to each task.)
func (j *Job) Shown(t *Task) *Task {
	state := Task_PENDING
	if j.Ended() || j.Phase == Job_STOPPING {
		state = Task_STOPPED
	}
	if j.Due(t) && t.State != state {
		t = proto.CloneOf(t)
		t.State = state
	}
	return t
}

// Active tells whether the task, which may be nil, is on a node.
func (t *Task) Active() bool { return t != nil && (t.State == Task_PLACED || t.State == Task_RUNNING) }

// Staying tells whether the task is on a node and has not been told to end.
func (t *Task) Staying() bool { return t.Active() && t.Cause == Task_NONE }

// Steps is how large a plan is.
func (p *Plan) Steps() int {
	n := len(p.Evictions) + len(p.Decisions)
	for _, x := range p.Placements {
		n += len(x.Tasks)
	}
	return n
}

// Name is what the attempt's directory and cgroup are called.
func (a *Attempt) Name() string {
	return fmt.Sprintf("%d.%d.%d", a.GetJob(), a.GetTask(), a.GetNumber())
}

const lockForm = ".dc/jobs/%d/%d"

// LockName stands for a task in a dc.Fence. No lock can be called so.
func LockName(job uint64, task uint32) string { return fmt.Sprintf(lockForm, job, task) }

// ParseLockName is the inverse.
func ParseLockName(name string) (job uint64, task uint32, ok bool) {
	_, err := fmt.Sscanf(name, lockForm, &job, &task)
	return job, task, err == nil && name == LockName(job, task)
}
