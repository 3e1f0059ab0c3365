package losses

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/fs/datafs/internal/marks"
	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dc/work"
)

const (
	keepTasksFor = 24 * time.Hour // after their loss or their daemon's end; much longer than any lease
	sweepFrom    = 1024           // files with losses, from which those that were removed are looked for
)

var (
	errDaemonEnded = errors.New("the node's daemon ended before it had stored them")
	errEarlierLoss = errors.New("that was under an earlier daemon, whose log says why")
)

// Losses is what this node knows of acknowledged writes that were dropped. It outlives open files, and through
// its table the daemon.
type Losses struct {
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
	running  map[AttemptID]*Task
	earlier  map[AttemptID]earlierTask // served by an earlier daemon, and not by this one yet
	endings  map[taskID]ending         // the last attempt of each task that was ended for a loss
	mappable map[marks.Slot]*mappableFile
	ofMount  map[marks.Slot]marks.Mark // of earlier daemons, until it is known whether their mount has lasted
}

// A fileLoss is writes of one writer to one file that were dropped.
type fileLoss struct {
	by    AttemptID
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

	refusedThread uint32 // the last that could not give the file a new name; see CheckCopy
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

// New makes Losses that keep no marks until Recover.
func New(log *slog.Logger) *Losses {
	return &Losses{
		log: log, kill: func(*work.Attempt) {}, files: map[file.Ino][]*fileLoss{}, running: map[AttemptID]*Task{},
		earlier: map[AttemptID]earlierTask{}, endings: map[taskID]ending{}, mappable: map[marks.Slot]*mappableFile{},
	}
}

// Find gives an attempt that is served, or nil.
func (l *Losses) Find(id AttemptID) *Task {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.running[id]
}

// End is Task.End for a task that may not have been adopted yet.
func (l *Losses) End(id AttemptID, reason string) {
	l.noteEnding(id, reason, leaseclock.Now())
	l.Find(id).End(reason)
}

// Ending says why an attempt of a task must count as lost with its machine, however it has exited; "" if it need not.
func (l *Losses) Ending(id AttemptID) (reason string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e := l.endings[id.taskID]; e.number == id.number {
		return e.reason
	}
	return ""
}

// noteEnding keeps the first reason for the latest attempt.
func (l *Losses) noteEnding(id AttemptID, reason string, at time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	was, known := l.endings[id.taskID]
	if id == (AttemptID{}) || known && was.number >= id.number {
		return
	}
	m := id.mark(markEnded, uint64(slices.Index(reasons, reason)))
	m.Seconds = uint32(at / time.Second)
	slot, _ := l.table.Load().Put(was.slot, m) // this daemon knows it all the same
	l.endings[id.taskID] = ending{id.number, reason, slot, at}
}

// A Drop is writes of one writer to one file that have just been given up.
type Drop struct {
	By        AttemptID
	Cause     error
	Unnoticed bool     // the writer has no reason to doubt the file
	Warned    bool     // an fsync of the writer had failed before
	Fence     dc.Fence // the token for which the writes were refused, if that is why
}

// Add notes one, which the next fsync is to report.
func (l *Losses) Add(ino file.Ino, d Drop) {
	l.add(ino, fileLoss{by: d.By, cause: d.Cause, unnoticed: d.Unnoticed, warned: d.Warned, fence: d.Fence})
}

// Count is how many losses there have been.
func (l *Losses) Count() uint64 { return l.added.Load() }

// add notes a loss, in place of an earlier one by the same writer.
func (l *Losses) add(ino file.Ino, loss fileLoss) {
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

// Report gives the cause of the loss that an fsync must report, or nil. The first fsync of anybody reports a
// loss, and so does the first of its writer. A task that was restarted for the loss has been told by that.
//
// A descriptor whose fencing token was refused fails for good by itself. It does not disturb those that were open
// beside it or have another token, which belong to the lock's later holders.
func (l *Losses) Report(ino file.Ino, caller AttemptID, fence dc.Fence, countAtOpen uint64) (cause error) {
	l.remove(ino, func(loss *fileLoss) bool {
		if !loss.fence.IsZero() && fence != loss.fence && (!fence.IsZero() || countAtOpen < loss.number) {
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
		return own || loss.by != (AttemptID{}) && l.running[loss.by] == nil && !adoptable
	})
	return cause
}

// toldByRestartLocked tells whether the caller is a later attempt of a task that was ended for a loss, or knew of it.
func (l *Losses) toldByRestartLocked(loss *fileLoss, caller AttemptID) bool {
	successor := loss.by != caller && loss.by.taskID == caller.taskID
	return successor && (loss.warned || l.endings[caller.taskID].number >= loss.by.number)
}

// Any tells whether some file has a loss.
func (l *Losses) Any() bool { return l.fileCount.Load() != 0 }

// Has tells whether this file has one.
func (l *Losses) Has(ino file.Ino) bool { return l.has(ino, func(*fileLoss) bool { return true }) }

// HasSince tells whether it has one from after the time when Count was count.
func (l *Losses) HasSince(ino file.Ino, count uint64) bool {
	return l.has(ino, func(loss *fileLoss) bool { return loss.number > count })
}

// UnwarnedSince is HasSince for the losses of one writer that no failed fsync had announced.
func (l *Losses) UnwarnedSince(ino file.Ino, by AttemptID, count uint64) bool {
	return l.has(ino, func(loss *fileLoss) bool { return loss.by == by && loss.number > count && !loss.warned })
}

func (l *Losses) has(ino file.Ino, selected func(*fileLoss) bool) bool {
	if l.fileCount.Load() == 0 {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.files[ino], selected)
}

// Forget is for a file that was emptied or removed, which would have undone the lost writes anyway.
func (l *Losses) Forget(ino file.Ino) { l.remove(ino, func(*fileLoss) bool { return true }) }

// remove calls selected under the lock.
func (l *Losses) remove(ino file.Ino, selected func(*fileLoss) bool) {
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

// Sweep forgets old endings, and whenever the files with losses have doubled, those that another node has removed.
func (l *Losses) Sweep(ctx context.Context, names service.Names) {
	l.mu.Lock()
	maps.DeleteFunc(l.endings, func(_ taskID, e ending) bool {
		old := leaseclock.Now()-e.at > keepTasksFor
		if old {
			l.table.Load().Remove(e.slot)
		}
		return old
	})
	var inos []file.Ino
	l.swept = min(l.swept, len(l.files))
	if len(l.files) >= max(sweepFrom, 2*l.swept) {
		inos, l.swept = slices.Collect(maps.Keys(l.files)), len(l.files)
	}
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, file.OpenReport)
	defer cancel()
	for _, ino := range inos {
		if _, err := names.Stat(ctx, ino, 0); dc.KindOf(err) == dc.Stale {
			l.Forget(ino)
		} else if ctx.Err() != nil {
			return
		}
	}
}
