package datafs

import (
	"encoding/json"
	"maps"
	"slices"
	"sync/atomic"

	"missingos/fs/datafs/internal/losses"
	"missingos/fs/datafs/internal/marks"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/handover"
)

// After a crash, marks say which handles of the node's own mount have lost something, and records describe those
// others that need a claim or may be idle for long. The rest is opened again at its first use (docs/design/losses.md).

// maxRecordedIdle is of how many handles all are recorded. The table has other users too.
const maxRecordedIdle = handover.MaxRecords / 4

// What the record of a handle says.
const (
	recordedOpen  = 1 + iota
	recordedPages // the kernel has read pages through it
)

// handleCrash is what a handle has prepared for a crash. It is changed under shared.mu.
type handleCrash struct {
	recorded atomic.Uint32
	tied     atomic.Bool                 // it has been locked or fenced
	tiedMark marks.Slot                  // which says so
	holder   atomic.Pointer[losses.Task] // that counts it as fragile
}

// KeepRecords names the records of the node's own mount, which may be nil. It comes before Attach.
func (f *FS) KeepRecords(records *handover.Section) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.records = records
}

// ownRecords is nil for the connection of a task.
func (f *FS) ownRecords() *handover.Section {
	if f.guest {
		return nil
	}
	return f.records
}

func putRecord(records *handover.Section, id uint64, part savedState) {
	if text, err := handover.Marshal(part); err == nil {
		records.Put(id, text)
	} else {
		records.Remove(id)
	}
}

// recorded gives the state that a daemon which has crashed has left.
func (f *FS) recorded() (saved savedState) {
	for id, text := range f.ownRecords().All() {
		var part savedState
		// The crash may have come between the kernel's release of a handle and the removal of its record.
		if json.Unmarshal(text, &part) != nil || len(part.Handles) > 0 && f.forgotten(part.Handles[0].Ino) {
			f.records.Remove(id)
			continue
		}
		saved.Files, saved.Handles = append(saved.Files, part.Files...), append(saved.Handles, part.Handles...)
		saved.Snapshots.Add(part.Snapshots)
	}
	return saved
}

// forgotten tells that the kernel certainly has no handle of a file.
func (f *FS) forgotten(ino file.Ino) bool { return f.keeps.Load() && !f.kernel.Knows(ino) }

// record comes before the kernel is told what level stands for.
func (h *handle) record(level uint32) {
	f := h.view
	if f.ownRecords() == nil || h.recorded.Load() >= level {
		return
	}
	s := h.describe()
	s.Paging = level == recordedPages
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.handles[h.number] == h && h.recorded.Load() < level {
		putRecord(f.records, h.number, savedState{Handles: []savedHandle{s}})
		h.recorded.Store(level)
	}
}

// recordOpen has the next daemon report the files that are open now, so that they are kept if they are removed.
func (f *FS) recordOpen() { f.recordOpenOf(nil) }

// recordOpenOf is recordOpen for one file, or with nil for all.
func (f *FS) recordOpenOf(n *inode) {
	var handles []*handle
	f.mu.Lock()
	if f.ownRecords() != nil && len(f.handles) <= maxRecordedIdle {
		handles = slices.Collect(maps.Values(f.handles))
	}
	f.mu.Unlock()
	for _, h := range handles {
		if n == nil || h.inode == n {
			h.record(recordedOpen)
		}
	}
}

// forget follows the removal of a handle from FS.handles.
func (h *handle) forget() {
	h.view.ownRecords().Remove(h.number)
	h.view.losses.Unmark(h.tiedMark)
	_ = h.holder.Load().CountFragile(-1) // a mark too many is safe
}

// tieForLock comes before a thread gets a lock through h. The shim of a sandbox ends its task by itself.
func (h *handle) tieForLock(pid uint32) error {
	f, t := h.view, h.task
	if f.guest || h.tied.Load() {
		return nil
	}
	if t == nil {
		t = f.taskOf(pid)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := h.tieLocked(t); err != nil && f.records != nil { // without records the mount ends with the daemon
		return dc.Errorf(dc.NoSpace, "lock", h.inode.ino.String(),
			"cannot record the lock in the node's directory: %w", err)
	}
	return nil
}

// tieLocked notes that a crash would take a lock or a fence from h, and so from t.
func (h *handle) tieLocked(t *losses.Task) (err error) {
	if h.tied.Load() {
		return nil
	}
	if !h.view.guest {
		if h.tiedMark, err = h.view.losses.MarkTied(h.tiedMark, h.inode.ino); err != nil {
			return err
		}
	}
	if err := t.CountFragile(1); err != nil {
		_ = t.CountFragile(-1)
		return err
	}
	h.holder.Store(t)
	h.tied.Store(true)
	return nil
}
