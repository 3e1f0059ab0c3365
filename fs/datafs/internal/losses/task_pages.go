package losses

import (
	"maps"
	"sync"

	"missingos/fs/datafs/internal/marks"
	"missingos/srv/dc/file"
)

// taskPages has a mark for each file of which a task with a sandbox may have pages. The next daemon drops those. The
// mark says since which version others may have changed the file, which it must know for pages whose twins are lost.
type taskPages struct {
	mu    sync.Mutex
	files map[file.Ino]map[AttemptID]*pagedFile
}

type pagedFile struct {
	slot      marks.Slot
	version   uint32 // the low bits, since a mark has no room for more
	inherited bool   // from an earlier daemon; it lasts until the pages are dropped, since handles may not be known
}

func (p *taskPages) setLocked(ino file.Ino, id AttemptID, f *pagedFile) {
	if p.files == nil {
		p.files = map[file.Ino]map[AttemptID]*pagedFile{}
	}
	if p.files[ino] == nil {
		p.files[ino] = map[AttemptID]*pagedFile{}
	}
	p.files[ino][id] = f
}

func (p *taskPages) recover(slot marks.Slot, m marks.Mark) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.setLocked(file.Ino(m.Value), attemptOf(m), &pagedFile{slot, m.Seconds, true})
}

// forget removes the marks of the selected tasks.
func (p *taskPages) forget(table *marks.Table, selected func(AttemptID) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for ino := range p.files {
		p.removeLocked(table, ino, func(id AttemptID, _ *pagedFile) bool { return selected(id) })
	}
}

// Closed follows the last release of a file on this node.
func (l *Losses) Closed(ino file.Ino) {
	p, table := &l.pages, l.table.Load()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.removeLocked(table, ino, func(_ AttemptID, f *pagedFile) bool { return !f.inherited })
}

func (p *taskPages) removeLocked(table *marks.Table, ino file.Ino, selected func(AttemptID, *pagedFile) bool) {
	maps.DeleteFunc(p.files[ino], func(id AttemptID, f *pagedFile) bool {
		goes := selected(id, f)
		if goes {
			table.Remove(f.slot)
		}
		return goes
	})
	if len(p.files[ino]) == 0 {
		delete(p.files, ino)
	}
}

// ReadsPages comes before the task's kernel is given pages of a file, as of version or later.
func (t *Task) ReadsPages(ino file.Ino, version uint64) error {
	if t == nil {
		return nil
	}
	p := &t.losses.pages
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.files[ino][t.attempt] != nil {
		return nil
	}
	f := &pagedFile{version: uint32(version)}
	p.setLocked(ino, t.attempt, f)
	return t.markPagedLocked(ino, f)
}

// MadeVersion follows a change by the task alone, which its pages do not lack.
func (t *Task) MadeVersion(ino file.Ino, version uint64) {
	t.advancePaged(ino, version, func(behind int32) bool { return behind == 1 })
}

// PagesHave notes that the task's pages lack nothing of a version.
func (t *Task) PagesHave(ino file.Ino, version uint64) {
	t.advancePaged(ino, version, func(behind int32) bool { return behind > 0 })
}

func (t *Task) advancePaged(ino file.Ino, version uint64, applies func(behind int32) bool) {
	if t == nil {
		return
	}
	p := &t.losses.pages
	p.mu.Lock()
	defer p.mu.Unlock()
	if f := p.files[ino][t.attempt]; f != nil && applies(int32(uint32(version)-f.version)) {
		f.version = uint32(version)
		_ = t.markPagedLocked(ino, f) // a version that is too low only causes needless doubt
	}
}

func (t *Task) markPagedLocked(ino file.Ino, f *pagedFile) (err error) {
	m := t.attempt.mark(markPaged, uint64(ino))
	m.Seconds = f.version
	f.slot, err = t.losses.table.Load().Put(f.slot, m)
	return err
}

// InheritedVersion tells whether earlier daemons have given the task's kernel pages of a file.
func (t *Task) InheritedVersion(ino file.Ino) (version uint32, ok bool) {
	if t == nil {
		return 0, false
	}
	p := &t.losses.pages
	p.mu.Lock()
	defer p.mu.Unlock()
	if f := p.files[ino][t.attempt]; f != nil {
		return f.version, f.inherited
	}
	return 0, false
}

// InheritedFiles lists those files.
func (t *Task) InheritedFiles() (inos []file.Ino) {
	if t == nil {
		return nil
	}
	p := &t.losses.pages
	p.mu.Lock()
	defer p.mu.Unlock()
	for ino, tasks := range p.files {
		if f := tasks[t.attempt]; f != nil && f.inherited {
			inos = append(inos, ino)
		}
	}
	return inos
}

// DroppedPages notes that the task's kernel has no pages of a file left from earlier daemons.
func (t *Task) DroppedPages(ino file.Ino) {
	if t == nil {
		return
	}
	p := &t.losses.pages
	p.mu.Lock()
	defer p.mu.Unlock()
	if f := p.files[ino][t.attempt]; f != nil {
		f.inherited = false
	}
}
