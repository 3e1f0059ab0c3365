package losses

import (
	"errors"

	"missingos/fs/datafs/internal/marks"
	"missingos/srv/dc/file"
	"missingos/srv/dc/leaseclock"
)

// Stores to a mapping of the node's own mount stay in the kernel, and are lost with the mount. The kernel does not tell
// of mappings, so every file that could be mapped for writing is marked. A daemon that stops cleanly looks in /proc,
// and removes the marks of the files that were mapped neither before nor after it unmounted.

var errMappingCut = errors.New("the file may have been mapped for writing when the node's daemon ended")

// A mappableFile is open for reading and writing on the node's own mount.
type mappableFile struct {
	ino      file.Ino
	unmapped bool // as of NoteUnmapped
}

// LoseMount is called when the mount of earlier daemons is known to have ended.
func (l *Losses) LoseMount() {
	for slot, m := range l.takeMountMarks() {
		if m.Kind == markMappable {
			l.add(file.Ino(m.Value), fileLoss{by: attemptOf(m), cause: errMappingCut})
			l.noteEnding(attemptOf(m), LostDescriptor, leaseclock.Now())
		}
		l.table.Load().Remove(slot)
	}
}

// MarkMappable follows the open of such a file.
func (l *Losses) MarkMappable(ino file.Ino, by AttemptID) marks.Slot {
	slot, err := l.table.Load().Put(0, by.mark(markMappable, uint64(ino)))
	if err != nil {
		l.log.Warn("cannot record that a file may be mapped", "inode", uint64(ino), "err", err)
	}
	if slot != 0 {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.mappable[slot] = &mappableFile{ino: ino}
	}
	return slot
}

// UnmarkMappable follows its release.
func (l *Losses) UnmarkMappable(slot marks.Slot) {
	if slot == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unmarkMappableLocked(slot)
}

func (l *Losses) unmarkMappableLocked(slot marks.Slot) {
	if l.mappable[slot] != nil {
		delete(l.mappable, slot)
		l.table.Load().Remove(slot)
	}
}

// A MappingScan finds out which files some process has mapped shared.
type MappingScan func() (mapped func(file.Ino) bool, _ error)

// NoteUnmapped comes before the unmount.
func (l *Losses) NoteUnmapped(scan MappingScan) {
	l.eachUnmapped(scan, func(_ marks.Slot, m *mappableFile) { m.unmapped = true })
}

// DismissUnmapped follows the unmount.
func (l *Losses) DismissUnmapped(scan MappingScan) {
	l.eachUnmapped(scan, func(slot marks.Slot, m *mappableFile) {
		if m.unmapped {
			l.unmarkMappableLocked(slot)
		}
	})
}

// eachUnmapped calls fn under the lock for the mappable files that no process has mapped shared.
func (l *Losses) eachUnmapped(scan MappingScan, fn func(marks.Slot, *mappableFile)) {
	l.mu.Lock()
	none := len(l.mappable) == 0
	l.mu.Unlock()
	if none {
		return
	}
	mapped, err := scan()
	if err != nil { // any may be mapped
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for slot, m := range l.mappable {
		if !mapped(m.ino) {
			fn(slot, m)
		}
	}
}
