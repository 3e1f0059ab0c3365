package datafs

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/fs/datafs/internal/marks"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dc/work"
)

// The kinds of marks. Each names an attempt of a task, or none for programs outside tasks.
const (
	markTask     = 1 + iota // the task is served; Value is task.restarted, and the flags are those of task.go
	markEnded               // the task was ended for reasons[Value]
	markDirty               // the inode Value has buffered writes
	markDropped             // it had writes that were dropped, and no fsync has said so
	markMappable            // it is open for reading and writing on the node's own mount
	markTied                // a handle of it on that mount has been locked or fenced; it names no task
	markStale               // see staleFile: Job is Below, and Flags is Cause
	markPaged               // see pagedFile: Value is the inode, and Seconds is the version
)

const flagUnnoticed = 1 // of markDropped: see fileLoss.unnoticed

const (
	keepTasksFor = 24 * time.Hour // after their loss or their daemon's end; much longer than any lease
	sweepFrom    = 1024           // files with losses, from which those that were removed are looked for
)

var (
	errDaemonEnded = errors.New("the node's daemon ended before it had stored them")
	errEarlierLoss = errors.New("that was under an earlier daemon, whose log says why")
)

// An attemptID names an attempt of a task. The zero value stands for all programs outside tasks.
type attemptID struct {
	taskID
	number uint32
}

type taskID struct {
	job   uint64
	index uint32
}

func idOf(a *work.Attempt) attemptID {
	return attemptID{taskID{a.GetJob(), a.GetTask()}, a.GetNumber()}
}

func (id attemptID) mark(kind uint16, value uint64) marks.Mark {
	return marks.Mark{Kind: kind, Job: id.job, Task: id.index, Attempt: id.number, Value: value}
}

func attemptOf(m marks.Mark) attemptID { return attemptID{taskID{m.Job, m.Task}, m.Attempt} }

// losses is what this node knows of acknowledged writes that were dropped (docs/design/losses.md). It outlives open
// files, and through its table the daemon. Its lock comes after inode.mu and task.mu.
type losses struct {
	// Set by Recover.
	table atomic.Pointer[marks.Table]
	kill  func(*work.Attempt)

	log       *slog.Logger
	fileCount atomic.Int64 // of files, so that calls need no lock while there is no loss
	added     atomic.Uint64
	pages     taskPages

	mu       sync.Mutex
	files    map[file.Ino][]*fileLoss
	swept    int // how many files were left by the last sweep
	running  map[attemptID]*task
	earlier  map[attemptID]earlierTask // served by an earlier daemon, and not by this one yet
	endings  map[taskID]ending         // the last attempt of each task that was ended for a loss
	mappable map[marks.Slot]*mappableFile
	ofMount  map[marks.Slot]marks.Mark // of earlier daemons, until it is known whether their mount has lasted
}

// A fileLoss is writes of one writer to one file that were dropped.
type fileLoss struct {
	by    attemptID
	cause error
	slot  marks.Slot
	// unnoticed says that the writer has no reason to doubt the file: no fsync failed, and nobody else changed it.
	unnoticed bool
	warned    bool // an fsync of the writer had failed before the writes were dropped
	reported  bool // by an fsync of somebody else
	// fence is the token for which the writes were refused, if that is why, and number counts all losses up to this
	// one.
	fence  dc.Fence
	number uint64

	refusedThread uint32 // the last that could not give the file a new name; see checkCopy
}

type earlierTask struct {
	slot marks.Slot
	mark marks.Mark
}

type ending struct {
	number uint32
	reason string
	slot   marks.Slot
	at     time.Duration
}

func newLosses(log *slog.Logger) *losses {
	return &losses{
		log: log, kill: func(*work.Attempt) {}, files: map[file.Ino][]*fileLoss{}, running: map[attemptID]*task{},
		earlier: map[attemptID]earlierTask{}, endings: map[taskID]ending{}, mappable: map[marks.Slot]*mappableFile{},
	}
}

// Recover learns what the previous daemon has lost from the file at path, and keeps that file for the next one. Call it
// before the first request. kill must end a task without waiting for it; [FS.Lost] then gives the reason. If the file
// cannot be written, as on a full disk, writes are published before they are acknowledged.
// Close the result last, when write-back has stopped too.
func (f *FS) Recover(path string, kill func(*work.Attempt)) (io.Closer, error) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return nil, err
	}
	table, left, err := marks.Open(path, string(boot))
	if err != nil {
		return nil, err
	}
	f.losses.kill = kill
	f.losses.table.Store(table)
	saved, planned := handover.Take[savedLosses](f.cfg.Inherited, lossesHandover)
	f.losses.ofMount = map[marks.Slot]marks.Mark{}
	for slot, m := range left {
		f.losses.recover(slot, m, f.first, planned)
	}
	adoptable := f.losses.earlierWith(0)
	f.losses.pages.forget(table, func(id attemptID) bool { return !slices.Contains(adoptable, id) })
	if planned {
		f.losses.resume(saved)
		f.done.Go(f.settleTasks)
	}
	if f.attached {
		f.losses.loseMount()
	}
	return table, nil
}

// recover takes in one mark. first is shared.first, and planned says that the previous daemon has left its open files.
func (l *losses) recover(slot marks.Slot, m marks.Mark, first uint64, planned bool) {
	id, ino := attemptOf(m), file.Ino(m.Value)
	at := time.Duration(m.Seconds) * time.Second
	switch {
	case m.Kind == markPaged:
		l.pages.recover(slot, m)
		return
	case at != 0 && leaseclock.Now()-at > keepTasksFor:
	case m.Kind == markMappable, m.Kind == markTied, m.Kind == markStale:
		l.ofMount[slot] = m
		return
	case m.Kind == markDirty:
		l.log.Error("written data was lost when the previous daemon ended", "inode", m.Value, "job", m.Job)
		l.add(ino, fileLoss{by: id, cause: errDaemonEnded})
		l.noteEnding(id, lostByCrash, leaseclock.Now())
		l.ofMount[slot] = staleFile{Below: first, Cause: staleWrites}.mark(ino)
		_, _ = l.table.Load().Put(slot, l.ofMount[slot]) // or the next daemon finds the loss again
		return
	case m.Kind == markDropped:
		l.add(ino, fileLoss{by: id, cause: errEarlierLoss, unnoticed: m.Flags&flagUnnoticed != 0})
	case m.Kind == markEnded:
		l.noteEnding(id, reasons[m.Value%uint64(len(reasons))], at)
	case m.Kind == markTask && m.Flags&(flagDeferred|flagUnsafe) != 0:
		l.noteEnding(id, lostByCrash, leaseclock.Now())
	case m.Kind == markTask && m.Flags&flagFragile != 0 && (!planned || m.Flags&flagParked != 0):
		l.noteEnding(id, lostDescriptor, leaseclock.Now())
	case m.Kind == markTask:
		if at == 0 {
			m.Seconds = uint32(leaseclock.Now() / time.Second)
			_, _ = l.table.Load().Put(slot, m) // or it is kept for longer
		}
		l.earlier[id] = earlierTask{slot, m}
		return
	}
	l.table.Load().Remove(slot)
}

// Lost says why an attempt of a task must count as lost with its machine, however it has exited; "" if it need not.
func (f *FS) Lost(a *work.Attempt) (reason string) {
	f.losses.mu.Lock()
	defer f.losses.mu.Unlock()
	if e := f.losses.endings[idOf(a).taskID]; e.number == a.GetNumber() {
		return e.reason
	}
	return ""
}

// Uncommitted tells whether write-back still holds changes of an attempt of a task.
func (f *FS) Uncommitted(a *work.Attempt) bool {
	t := f.losses.find(idOf(a))
	return t != nil && t.defers()
}

func (l *losses) find(id attemptID) *task {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.running[id]
}

// noteEnding keeps the first reason for the latest attempt.
func (l *losses) noteEnding(id attemptID, reason string, at time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	was, known := l.endings[id.taskID]
	if id == (attemptID{}) || known && was.number >= id.number {
		return
	}
	m := id.mark(markEnded, uint64(slices.Index(reasons, reason)))
	m.Seconds = uint32(at / time.Second)
	slot, _ := l.table.Load().Put(was.slot, m) // this daemon knows it all the same
	l.endings[id.taskID] = ending{id.number, reason, slot, at}
}

// add notes a loss, in place of an earlier one by the same writer.
func (l *losses) add(ino file.Ino, loss fileLoss) {
	l.mu.Lock()
	defer l.mu.Unlock()
	loss.number = l.added.Add(1)
	i := slices.IndexFunc(l.files[ino], func(o *fileLoss) bool { return o.by == loss.by })
	if i < 0 {
		l.files[ino] = append(l.files[ino], &loss)
		l.fileCount.Store(int64(len(l.files)))
	} else {
		was := l.files[ino][i]
		loss.slot, loss.unnoticed = was.slot, loss.unnoticed || was.unnoticed
		loss.warned = loss.warned && was.warned
		if was.fence != loss.fence {
			loss.fence = dc.Fence{}
		}
		l.files[ino][i] = &loss
	}
	m := loss.by.mark(markDropped, uint64(ino))
	if loss.unnoticed {
		m.Flags = flagUnnoticed
	}
	loss.slot, _ = l.table.Load().Put(loss.slot, m) // this daemon reports it all the same
}

// report gives the cause of the loss that an fsync of h must report, or nil. The first fsync of anybody reports a
// loss, and so does the first of its writer. A task that was restarted for the loss has been told by that.
//
// A descriptor whose fencing token was refused fails for good by itself. It does not disturb those that were open
// beside it or have another token, which belong to the lock's later holders.
func (l *losses) report(h *handle) (cause error) {
	caller, fence := h.task.id(), h.condition()
	l.remove(h.inode.ino, func(loss *fileLoss) bool {
		if !loss.fence.IsZero() && fence != loss.fence && (!fence.IsZero() || h.lossesAdded < loss.number) {
			return false
		}
		own := loss.by == caller
		if l.toldByRestartLocked(loss, caller) {
			return true
		}
		if own || !loss.reported {
			cause, loss.reported = loss.cause, true
		}
		_, adoptable := l.earlier[loss.by]
		return own || loss.by != (attemptID{}) && l.running[loss.by] == nil && !adoptable
	})
	return cause
}

// toldByRestartLocked tells whether the caller is a later attempt of a task that was ended for a loss, or knew of it.
func (l *losses) toldByRestartLocked(loss *fileLoss, caller attemptID) bool {
	successor := loss.by != caller && loss.by.taskID == caller.taskID
	return successor && (loss.warned || l.endings[caller.taskID].number >= loss.by.number)
}

// unnoticed tells whether a writer would read the file without knowing that its writes are missing.
func (l *losses) unnoticed(ino file.Ino, writer attemptID) bool {
	return l.has(ino, func(loss *fileLoss) bool { return loss.by == writer && loss.unnoticed })
}

func (l *losses) has(ino file.Ino, selected func(*fileLoss) bool) bool {
	if l.fileCount.Load() == 0 {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.files[ino], selected)
}

// forget is for a file that was emptied or removed, which would have undone the lost writes anyway.
func (l *losses) forget(ino file.Ino) { l.remove(ino, func(*fileLoss) bool { return true }) }

// remove calls selected under the lock.
func (l *losses) remove(ino file.Ino, selected func(*fileLoss) bool) {
	if l.fileCount.Load() == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.files[ino] = slices.DeleteFunc(l.files[ino], func(loss *fileLoss) bool {
		goes := selected(loss)
		if goes {
			l.table.Load().Remove(loss.slot)
		}
		return goes
	})
	if len(l.files[ino]) == 0 {
		delete(l.files, ino)
	}
	l.fileCount.Store(int64(len(l.files)))
}

// sweep forgets old endings, and whenever the files with losses have doubled, those that another node has removed.
func (l *losses) sweep(ctx context.Context, names Names) {
	l.mu.Lock()
	maps.DeleteFunc(l.endings, func(_ taskID, e ending) bool {
		old := leaseclock.Now()-e.at > keepTasksFor
		if old {
			l.table.Load().Remove(e.slot)
		}
		return old
	})
	var inos []file.Ino
	if l.swept = min(l.swept, len(l.files)); len(l.files) >= max(sweepFrom, 2*l.swept) {
		inos, l.swept = slices.Collect(maps.Keys(l.files)), len(l.files)
	}
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, file.OpenReport)
	defer cancel()
	for _, ino := range inos {
		if _, err := names.Stat(ctx, ino, 0); dc.KindOf(err) == dc.Stale {
			l.forget(ino)
		} else if ctx.Err() != nil {
			return
		}
	}
}
