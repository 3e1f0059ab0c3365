package losses

import (
	"errors"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"missingos/fs/datafs/internal/marks"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dc/work"
)

// Recover learns what the previous daemon has lost from the file at path, and keeps that file for the next one. kill
// must end a task without waiting for it. Handles with sequence numbers below first are those of earlier daemons.
// planned says that the previous one has called Save, and then Settle must follow.
//
//  1. Turn each mark into a loss, an ending or a task to adopt.
//  2. Forget the pages of the tasks that will not be adopted.
//  3. After a planned restart, add what the marks do not say.
func (l *Losses) Recover(
	path string, kill func(*work.Attempt), inherited *handover.State, first uint64,
) (_ io.Closer, planned bool, _ error) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return nil, false, err
	}
	table, left, err := marks.Open(path, string(boot))
	if err != nil {
		return nil, false, err
	}
	l.kill = kill
	l.table.Store(table)
	saved, planned := handover.Take[savedLosses](inherited, lossesHandover)
	l.ofMount = map[marks.Slot]marks.Mark{}
	for slot, m := range left {
		l.recover(slot, m, first, planned)
	}
	adoptable := l.earlierWith(0)
	l.pages.forget(table, func(id AttemptID) bool { return !slices.Contains(adoptable, id) })
	if planned {
		l.resume(saved)
	}
	return table, planned, nil
}

// recover takes in one mark. first and planned are as for Recover.
func (l *Losses) recover(slot marks.Slot, m marks.Mark, first uint64, planned bool) {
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
		l.ofMount[slot] = StaleFile{Below: first, Cause: StaleWrites}.mark(ino)
		_, _ = l.table.Load().Put(slot, l.ofMount[slot]) // or the next daemon finds the loss again
		return
	case m.Kind == markDropped:
		l.add(ino, fileLoss{by: id, cause: errEarlierLoss, unnoticed: m.Flags&flagUnnoticed != 0})
	case m.Kind == markEnded:
		l.noteEnding(id, reasons[m.Value%uint64(len(reasons))], at)
	case m.Kind == markTask && m.Flags&(flagDeferred|flagUnsafe) != 0:
		l.noteEnding(id, lostByCrash, leaseclock.Now())
	case m.Kind == markTask && m.Flags&flagFragile != 0 && (!planned || m.Flags&flagParked != 0):
		l.noteEnding(id, LostDescriptor, leaseclock.Now())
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

// Settle is called when the resumed descriptors count for themselves; see Task.carried.
func (l *Losses) Settle() {
	l.mu.Lock()
	running := slices.Collect(maps.Values(l.running))
	l.mu.Unlock()
	for _, t := range running {
		_ = t.update(func() { // a mark too many is safe
			if t.carried {
				t.carried, t.fragile = false, t.fragile-1
			}
		})
	}
}

// ExpectsHostTasks tells whether an earlier daemon has left tasks without a sandbox that have not been adopted.
func (l *Losses) ExpectsHostTasks() bool { return len(l.earlierWith(flagHost)) > 0 }

// earlierWith lists the tasks of earlier daemons whose marks have some flags.
func (l *Losses) earlierWith(flags uint16) (ids []AttemptID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, t := range l.earlier {
		if t.mark.Flags&flags == flags {
			ids = append(ids, id)
		}
	}
	return ids
}

const lossesHandover = "data losses"

// savedLosses has what the marks do not say of the unreported losses.
type savedLosses struct {
	Added uint64
	Files []savedLoss `json:",omitempty"`
}

type savedLoss struct {
	Ino              file.Ino
	By               SavedAttempt
	Cause            string
	Warned, Reported bool
	Fence            SavedFence `json:",omitzero"`
	Number           uint64
}

// Save leaves the unreported losses to the next daemon.
func (l *Losses) Save(next *handover.State) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	saved := savedLosses{Added: l.added.Load()}
	for ino, all := range l.files {
		for _, o := range all {
			saved.Files = append(saved.Files,
				savedLoss{ino, o.by.Save(), TextOf(o.cause), o.warned, o.reported, SaveFence(o.fence), o.number})
		}
	}
	return handover.Put(next, lossesHandover, saved)
}

// resume completes the losses that were recovered from the marks.
func (l *Losses) resume(saved savedLosses) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.added.Add(saved.Added)
	for _, s := range saved.Files {
		for _, o := range l.files[s.Ino] {
			if o.by == s.By.ID() && o.cause == errEarlierLoss && !l.lostAtStopLocked(s.Ino) {
				o.cause, o.warned, o.reported = errors.New(s.Cause), s.Warned, s.Reported
				o.fence, o.number = s.Fence.Fence(), s.Number
			}
		}
	}
}

// lostAtStopLocked tells whether a file may have a later loss than those that were saved.
func (l *Losses) lostAtStopLocked(ino file.Ino) bool {
	for _, m := range l.ofMount {
		if m.Kind == markStale && file.Ino(m.Value) == ino {
			return true
		}
	}
	return false
}

// A SavedAttempt is an AttemptID for the next daemon.
type SavedAttempt struct {
	Job          uint64
	Task, Number uint32
}

// Save makes one.
func (id AttemptID) Save() SavedAttempt { return SavedAttempt{id.job, id.index, id.number} }

// ID is the reverse.
func (s SavedAttempt) ID() AttemptID { return AttemptID{taskID{s.Job, s.Task}, s.Number} }

// A SavedFence is a dc.Fence for the next daemon.
type SavedFence struct {
	Lock  []byte
	Token uint64
}

// SaveFence makes one.
func SaveFence(f dc.Fence) SavedFence {
	if f.IsZero() {
		return SavedFence{}
	}
	return SavedFence{[]byte(f.Lock), f.Token}
}

// Fence is the reverse.
func (s SavedFence) Fence() dc.Fence { return dc.Fence{Lock: string(s.Lock), Token: s.Token} }

// TextOf gives the text of an error, which may be nil, in a form that can be saved.
func TextOf(err error) string {
	if err == nil {
		return ""
	}
	return strings.ToValidUTF8(err.Error(), "?")
}
