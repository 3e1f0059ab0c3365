package datafs

import (
	"sync"
	"sync/atomic"
	"time"

	"missingos/fs/datafs/internal/losses"
	"missingos/fs/synth"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
)

// Attempts follows the attempts of tasks that use one sandbox, or one shim without a sandbox, one after the other.
type Attempts struct {
	of   *losses.Losses
	host bool
	task atomic.Pointer[losses.Task]
}

// BeginTask names the first attempt. handedOver says that the daemon which has served it before has stopped cleanly.
func (a *Attempts) BeginTask(g *synth.Guest, handedOver bool) {
	if g.Attempt != nil {
		a.task.Store(a.of.Begin(g, a.host, handedOver))
	}
}

// SetAttempt says which attempt runs from now on; nil if the last has ended.
func (a *Attempts) SetAttempt(next *work.Attempt) {
	last := a.task.Load()
	if last == nil || next != nil && last.ID() == losses.IDOf(next) {
		return
	}
	if next != nil {
		a.task.Store(last.Next(losses.IDOf(next)))
	}
	last.Finish()
}

// SetLease says until when that attempt may run, as a time since boot. After a negative one it never may again.
func (a *Attempts) SetLease(deadline time.Duration) {
	if t := a.task.Load(); t != nil {
		t.SetLease(deadline)
	}
}

// LoseDescriptor ends that attempt, which has used a descriptor that no daemon can serve any more.
func (a *Attempts) LoseDescriptor() { a.task.Load().End(losses.LostDescriptor) }

// EndAfterCrash makes that attempt count as lost unless this daemon hands its connection over.
func (a *Attempts) EndAfterCrash() error { return a.task.Load().CountFragile(1) }

// HostTasks tells which callers of the node's own mount belong to tasks. driver.Driver is one.
type HostTasks interface {
	AnyHostTask() bool
	HostAttempt(pid uint32) *work.Attempt
}

// FollowHostTask begins to follow a task without a sandbox. Its processes are found through tasks.
func (f *FS) FollowHostTask(g *synth.Guest, tasks HostTasks) *Attempts {
	f.hostTasks.Store(&tasks)
	a := &Attempts{of: f.losses, host: true}
	a.BeginTask(g, true)
	return a
}

// AwaitHostTasks blocks until the tasks without a sandbox that an earlier daemon has left have been adopted.
func (f *FS) AwaitHostTasks() { f.awaitTasks() }

// taskOf gives the task that a thread belongs to, or nil. On the node's own mount that may read /proc.
func (f *FS) taskOf(pid uint32) *losses.Task {
	f.awaitTasks()
	if tasks := f.hostTasks.Load(); !f.guest && tasks != nil && pid != 0 {
		if a := (*tasks).HostAttempt(pid); a != nil {
			return f.losses.Find(losses.IDOf(a))
		}
	}
	return f.task.Load()
}

// authorOf gives the author of the changes that a thread asks for, or nil.
func (f *FS) authorOf(pid uint32) file.Author {
	if t := f.task.Load(); t != nil {
		return t
	}
	if tasks := f.hostTasks.Load(); !f.guest && tasks != nil && (*tasks).AnyHostTask() {
		return hostAuthor(sync.OnceValue(func() *losses.Task { return f.taskOf(pid) }))
	}
	return nil
}

// A hostAuthor looks its task up only if the request changes something.
type hostAuthor func() *losses.Task

func (h hostAuthor) Lease() (time.Duration, error) { return h().Lease() }

func (h hostAuthor) Defer() (func(lost bool), bool) {
	if t := h(); t != nil {
		return t.Defer()
	}
	return func(bool) {}, true
}

func (h hostAuthor) Restarted() time.Duration {
	if t := h(); t != nil {
		return t.Restarted()
	}
	return 0
}
