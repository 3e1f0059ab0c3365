package datafs

import (
	"sync"
	"time"

	"missingos/fs/datafs/internal/losses"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// TasksAdopted says that all tasks of the previous daemon have been found. If it had tasks without a sandbox, requests
// on the node's own mount wait for this, since nothing tells before whose they are. Call it once.
func (f *FS) TasksAdopted() { close(f.tasksAdopted) }

// awaitTasks blocks until the handles and callers of the node's own mount can be told from those of other tasks.
func (f *FS) awaitTasks() {
	if bound := f.binding.Load(); bound != nil {
		<-*bound
	}
}

// expectTasks gives the resumed handles of the node's own mount their tasks, once those have been adopted.
func (f *FS) expectTasks(handles []resumedHandle) {
	if !f.losses.ExpectsHostTasks() || !f.takenOver {
		return
	}
	bound := make(chan struct{})
	f.binding.Store(&bound)
	f.done.Go(func() {
		defer close(bound)
		defer f.binding.Store(nil)
		select {
		case <-f.tasksAdopted:
		case <-f.life.Done():
		case <-time.After(dc.OpTimeout / 2):
		}
		for _, h := range handles {
			h.task = f.losses.Find(h.attempt)
			if t := f.losses.Find(h.saved.Holder.ID()); t != nil {
				_ = t.CountFragile(1) // its mark says so already
				h.holder.Store(t)
			}
		}
	})
}

// HostTaskOf returns the task without a sandbox that a thread belongs to, or nil. It may wait for [FS.TasksAdopted].
func (f *FS) HostTaskOf(pid uint32) *work.Attempt {
	t := f.taskOf(pid)
	if t == nil {
		return nil
	}
	return t.ID().Work()
}

// TieHostTask makes such a task count as lost if this daemon crashes before untie is called. A planned restart does not
// end the task, and the next daemon must tie it again before its Config.Inherited is settled. It may wait too.
func (f *FS) TieHostTask(a *work.Attempt) (untie func()) {
	f.awaitTasks()
	t := f.losses.Find(losses.IDOf(a))
	if err := t.CountFragile(1); err != nil {
		f.cfg.Log.Warn("cannot record that a task holds a lock", "job", a.Job, "err", err)
	}
	return sync.OnceFunc(func() { _ = t.CountFragile(-1) }) // a mark too many is safe
}

// EndHostTask ends such a task, which has lost a descriptor that it was tied to.
func (f *FS) EndHostTask(a *work.Attempt) { f.losses.End(losses.IDOf(a), losses.LostDescriptor) }
