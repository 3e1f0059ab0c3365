package losses

import (
	"missingos/fs/datafs/internal/marks"
	"missingos/srv/dc/file"
)

// The kinds of marks. Each names an attempt of a task, or none for programs outside tasks.
const (
	markTask     = 1 + iota // the task is served; Value is Task.restarted, and the flags are those of task.go
	markEnded               // the task was ended for reasons[Value]
	markDirty               // the inode Value has buffered writes
	markDropped             // it had writes that were dropped, and no fsync has said so
	markMappable            // it is open for reading and writing on the node's own mount
	markTied                // a handle of it on that mount has been locked or fenced; it names no task
	markStale               // see StaleFile: Job is Below, and Flags is Cause
	markPaged               // see pagedFile: Value is the inode, and Seconds is the version
)

const flagUnnoticed = 1 // of markDropped: see fileLoss.unnoticed

func (id AttemptID) mark(kind uint16, value uint64) marks.Mark {
	return marks.Mark{Kind: kind, Job: id.job, Task: id.index, Attempt: id.number, Value: value}
}

func attemptOf(m marks.Mark) AttemptID { return AttemptID{taskID{m.Job, m.Task}, m.Attempt} }

// MarkDirty comes before a write of t to a file is acknowledged. A crash then counts as the loss of that write.
func (l *Losses) MarkDirty(t *Task, ino file.Ino) (marks.Slot, error) {
	return l.table.Load().Put(0, t.ID().mark(markDirty, uint64(ino)))
}

// MarkTied comes before a handle of the node's own mount is locked or fenced. A crash then makes it stale. slot is that
// of an earlier call, or 0.
func (l *Losses) MarkTied(slot marks.Slot, ino file.Ino) (marks.Slot, error) {
	return l.table.Load().Put(slot, marks.Mark{Kind: markTied, Value: uint64(ino)})
}

// MarkStale keeps handles of a file stale after a crash.
func (l *Losses) MarkStale(ino file.Ino, s StaleFile) error {
	_, err := l.table.Load().Put(0, s.mark(ino))
	return err
}

// Unmark removes a mark, unless slot is 0.
func (l *Losses) Unmark(slot marks.Slot) { l.table.Load().Remove(slot) }
