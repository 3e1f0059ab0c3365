package datafs

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/leaseclock"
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
	if len(f.losses.earlierWith(flagHost)) == 0 || !f.takenOver {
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
			h.task = f.losses.find(h.attempt)
			if t := f.losses.find(h.saved.Holder.id()); t != nil {
				_ = t.countFragile(1) // its mark says so already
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
	return &work.Attempt{Job: t.attempt.job, Task: t.attempt.index, Number: t.attempt.number}
}

// TieHostTask makes such a task count as lost if this daemon crashes before untie is called. A planned restart does not
// end the task, and the next daemon must tie it again before its Config.Inherited is settled. It may wait too.
func (f *FS) TieHostTask(a *work.Attempt) (untie func()) {
	f.awaitTasks()
	t := f.losses.find(idOf(a))
	if err := t.countFragile(1); err != nil {
		f.cfg.Log.Warn("cannot record that a task holds a lock", "job", a.Job, "err", err)
	}
	return sync.OnceFunc(func() { _ = t.countFragile(-1) }) // a mark too many is safe
}

// EndHostTask ends such a task, which has lost a descriptor that it was tied to.
func (f *FS) EndHostTask(a *work.Attempt) { f.losses.end(idOf(a), lostDescriptor) }

// settleTasks waits until the resumed descriptors count for themselves; see task.carried.
func (f *FS) settleTasks() {
	select {
	case <-f.life.Done():
		return
	case <-f.cfg.Inherited.Settled():
	}
	f.losses.mu.Lock()
	running := slices.Collect(maps.Values(f.losses.running))
	f.losses.mu.Unlock()
	for _, t := range running {
		_ = t.update(func() { // a mark too many is safe
			if t.carried {
				t.carried, t.fragile = false, t.fragile-1
			}
		})
	}
}

// earlierWith lists the tasks of earlier daemons whose marks have some flags.
func (l *losses) earlierWith(flags uint16) (ids []attemptID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, t := range l.earlier {
		if t.mark.Flags&flags == flags {
			ids = append(ids, id)
		}
	}
	return ids
}

// end is task.end for a task that may not have been adopted yet.
func (l *losses) end(id attemptID, reason string) {
	l.noteEnding(id, reason, leaseclock.Now())
	l.find(id).end(reason)
}

const lossesHandover = "data losses"

// savedLosses has what the marks do not say of the unreported losses.
type savedLosses struct {
	Added uint64
	Files []savedLoss `json:",omitempty"`
}

type savedLoss struct {
	Ino              file.Ino
	By               savedAttempt
	Cause            string
	Warned, Reported bool
	Fence            savedFence `json:",omitzero"`
	Number           uint64
}

// SaveLosses comes last in a planned restart, when write-back has stopped too. Without it, the next daemon ends the
// tasks that a crash would end.
func (f *FS) SaveLosses(next *handover.State) error {
	l := f.losses
	l.mu.Lock()
	defer l.mu.Unlock()
	saved := savedLosses{Added: l.added.Load()}
	for ino, losses := range l.files {
		for _, o := range losses {
			saved.Files = append(saved.Files,
				savedLoss{ino, o.by.save(), textOf(o.cause), o.warned, o.reported, saveFence(o.fence), o.number})
		}
	}
	return handover.Put(next, lossesHandover, saved)
}

// resume completes the losses that were recovered from the marks.
func (l *losses) resume(saved savedLosses) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.added.Add(saved.Added)
	for _, s := range saved.Files {
		for _, o := range l.files[s.Ino] {
			if o.by == s.By.id() && o.cause == errEarlierLoss && !l.lostAtStopLocked(s.Ino) {
				o.cause, o.warned, o.reported = errors.New(s.Cause), s.Warned, s.Reported
				o.fence, o.number = s.Fence.fence(), s.Number
			}
		}
	}
}

// lostAtStopLocked tells whether a file may have a later loss than those that were saved.
func (l *losses) lostAtStopLocked(ino file.Ino) bool {
	for _, m := range l.ofMount {
		if m.Kind == markStale && file.Ino(m.Value) == ino {
			return true
		}
	}
	return false
}
