package lock

import (
	"cmp"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// Permission checks of the reads that the kernel cannot judge: the past, watches and the list of locks.
//
// Three sets of modes count for the past: those of its own time, those that the same files have today (lock.Follower),
// and those of whatever has their paths today. A file or directory that was removed counts with the last mode that it
// had, so that removing a file does not undo a chmod.

// modes looks up the modes of files at one time, and remembers those of directories.
type modes struct {
	find func(path string) *command.LockFile
	dirs map[string]*command.LockFile

	follower lock.Follower // of today's
}

// maxKnownDirs bounds what a modes remembers; at the bound it starts again.
const maxKnownDirs = 1024

func modesToday(rd storage.Reader) *modes {
	return &modes{find: func(path string) *command.LockFile { return lock.Last(rd, path) }}
}

func modesAt(rd storage.Reader, rev uint64) *modes {
	return &modes{find: func(path string) *command.LockFile { return lock.At(rd, path, dc.Revision(rev)) }}
}

// since returns the modes that the directories of then, which are those of a revision, have today. m has today's modes.
func (m *modes) since(rd storage.Reader, then *modes, rev uint64) *modes {
	return &modes{find: func(path string) (f *command.LockFile) {
		if f = then.dir(path); f != nil {
			_, f = m.follower.Follow(rd, path, f, rev)
		}
		return f
	}}
}

// openLater checks that who has the rights to f, which was at path at a revision, wherever that file is now. m has
// today's modes.
func (m *modes) openLater(
	rd storage.Reader, op string, who dc.Principal, path string, f *command.LockFile, rev uint64, want dc.Right,
) error {
	if f == nil || want == 0 {
		return nil
	}
	now, f := m.follower.Follow(rd, path, f, rev)
	if now != path && m.reach(op, who, now, now) != nil {
		return dc.Errorf(dc.Denied, op, "/dc/lock/"+path,
			"it was moved to a directory that uid %d may not search", who.UID)
	}
	return lock.Require(op, who, path, f, want)
}

// dir returns the directory at path; nil if there is none.
func (m *modes) dir(path string) *command.LockFile {
	f, known := m.dirs[path]
	if known {
		return f
	}
	if f = m.find(path); !f.GetDir() {
		f = nil
	}
	if m.dirs == nil || len(m.dirs) >= maxKnownDirs {
		m.dirs = map[string]*command.LockFile{}
	}
	m.dirs[path] = f
	return f
}

// reach checks that who can get to path, having named the part of it that is named: it must be able to search every
// directory on the way, and to list those that tell it the rest of the path.
func (m *modes) reach(op string, who dc.Principal, named, path string) error {
	for dir := range lock.Parents(path) {
		want := dc.MaySearch
		if len(dir) >= len(named) {
			want |= dc.MayRead
		}
		if err := lock.Require(op, who, dir, m.dir(dir), want); err != nil {
			return err
		}
	}
	return nil
}

// open checks that who can get to path, and has the rights to what is there.
func (m *modes) open(op string, who dc.Principal, named, path string, want dc.Right) error {
	if err := m.reach(op, who, named, path); err != nil || want == 0 {
		return err
	}
	return lock.Require(op, who, path, m.find(path), want)
}

// toRead returns the rights that it takes to see a file with its value, or without.
func toRead(value bool) dc.Right {
	if value {
		return dc.MayRead
	}
	return 0
}

// checkView checks a read of path as it was at a revision or, for 0, as rd has it.
func checkView(rd storage.Reader, op string, who dc.Principal, path string, at uint64, want dc.Right) error {
	if who.UID == 0 {
		return nil
	}
	today, then := modesToday(rd), modesAt(rd, at)
	if err := today.open(op, who, path, path, want); err != nil || at == 0 {
		return err
	}
	later := today.since(rd, then, at)
	if err := cmp.Or(then.open(op, who, path, path, want), later.reach(op, who, path, path)); err != nil {
		return err
	}
	return today.openLater(rd, op, who, path, then.find(path), at, want)
}

// visibleHolds leaves out the locks on files that who cannot find by listing directories, or may not read.
func visibleHolds(rd storage.Reader, who dc.Principal, holds []*command.LockHold) (visible []*command.LockHold) {
	if who.UID == 0 {
		return holds
	}
	today := modesToday(rd)
	for _, h := range holds {
		if today.open("lock.locks", who, "", h.Path, dc.MayRead) == nil {
			visible = append(visible, h)
		}
	}
	return visible
}

const opWatch = "lock.watch"

// checkWatched returns dc.Denied unless the watcher may read the file, or list the directory, that it has named.
func (w *watch) checkWatched(rd storage.Reader) error {
	if w.who.UID == 0 {
		return nil
	}
	f, want := lock.Stat(rd, w.path), dc.MayRead
	if f.GetDir() {
		want |= dc.MaySearch
	}
	return cmp.Or(modesToday(rd).reach(opWatch, w.who, w.path, w.path), lock.Require(opWatch, w.who, w.path, f, want))
}

// permitted returns revs with only the events that the watcher may see. The state that it goes by is at least as new as
// the events, so none that comes after a chmod escapes it.
func (w *watch) permitted(revs []*command.LockHistory) (kept []*command.LockHistory, err error) {
	if w.who.UID == 0 || !w.affectedBy(revs) {
		return revs, nil
	}
	err = w.term.replica.Local(func(rd storage.Reader) error {
		if err := w.checkWatched(rd); err != nil {
			return err
		}
		rd = lock.Cached(rd)
		kept = make([]*command.LockHistory, len(revs))
		today := modesToday(rd)
		for i, rev := range revs {
			kept[i] = &command.LockHistory{Revision: rev.Revision, ClockMs: rev.ClockMs}
			if kept[i].Events, err = w.permittedEvents(rd, today, rev); err != nil {
				return err
			}
		}
		return nil
	})
	return kept, err
}

// affectedBy reports whether revs have an event that the watch would tell, or one that may change what it may see.
func (w *watch) affectedBy(revs []*command.LockHistory) bool {
	for _, rev := range revs {
		for _, ev := range rev.Events {
			if w.concerns(ev.Path) || changesDir(ev) {
				return true
			}
		}
	}
	return false
}

func changesDir(ev *command.LockEvent) bool {
	return ev.Kind == command.LockEvent_KIND_RMDIR || ev.File.GetDir()
}

// permittedEvents filters one revision. The directories count as they were both before and after it.
func (w *watch) permittedEvents(
	rd storage.Reader, today *modes, rev *command.LockHistory,
) (events []*command.LockEvent, err error) {
	at := func(revision uint64) func(string) *command.LockFile {
		return func(path string) *command.LockFile {
			if st := lock.Totals(rd); rev.Revision <= st.Compacted { // the hub still has it, but its modes are unknown
				err = w.retained(st)
			}
			return lock.At(rd, path, dc.Revision(revision))
		}
	}
	before := w.dirs
	before.find = at(rev.Revision - 1)
	after := before
	for _, ev := range rev.Events {
		if changesDir(ev) {
			after = &modes{find: at(rev.Revision)}
			break
		}
	}
	later := today.since(rd, after, rev.Revision)
	for _, ev := range rev.Events {
		if !w.concerns(ev.Path) || w.hides(ev.Path, today, before, after, later) {
			continue
		}
		if ev = w.readable(rd, today, ev, rev.Revision); ev != nil {
			events = append(events, ev)
		}
	}
	w.dirs = after
	return events, err
}

// hides reports whether the directories of any of the times hide path from the watcher.
func (w *watch) hides(path string, times ...*modes) bool {
	for _, m := range times {
		if m.reach(opWatch, w.who, w.path, path) != nil {
			return true
		}
	}
	return false
}

// readable returns what the watcher may see of an event whose path it may know; nil for nothing. Puts and locks take
// the right to read the file. Other events tell no more than a listing does, once the former value is left out.
func (w *watch) readable(rd storage.Reader, today *modes, ev *command.LockEvent, rev uint64) *command.LockEvent {
	public := func(f *command.LockFile) bool { return f == nil || f.Absent || f.Dir }
	may := func(f *command.LockFile) bool { return public(f) || w.who.May(lock.Perm(f), dc.MayRead) }
	stillMay := func(f *command.LockFile, rev uint64) bool {
		return public(f) || may(f) && today.openLater(rd, opWatch, w.who, ev.Path, f, rev, dc.MayRead) == nil
	}
	switch after := may(today.find(ev.Path)) && stillMay(ev.File, rev); {
	case after && stillMay(ev.Before, rev-1):
		return ev
	case ev.Hold != nil, ev.Kind == command.LockEvent_KIND_PUT && !after:
		return nil
	}
	return &command.LockEvent{Kind: ev.Kind, Path: ev.Path, File: ev.File}
}
