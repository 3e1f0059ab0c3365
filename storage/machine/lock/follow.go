package lock

import (
	"slices"

	"missingos/storage"
	"missingos/storage/command"
)

// A Follower follows files through their renames, in one view. It remembers where each event leads, so that it reads
// the history only once, however many files it is asked about. The zero value is ready for use.
type Follower struct{ ends map[passage]place }

// A passage is an indexed event of one file. Files of one transaction share created, but not a path at one time.
type passage struct {
	path              string
	revision, created uint64
}

type place struct {
	path string
	file *command.LockFile
}

// Follow returns the file f, which was at path at a revision, as it is now or, if it was removed, as it was last. It
// also returns the path that renames have given it.
func (w *Follower) Follow(r storage.Reader, path string, f *command.LockFile, rev uint64) (string, *command.LockFile) {
	end := place{path, f}
	var passed []passage
	for more := true; more; {
		if rev = nextIndexed(r, end.path, rev); rev == 0 {
			if now := Stat(r, end.path); sameFile(now, f) {
				end.file = now
			}
			break
		}
		p := passage{end.path, rev, f.Created}
		if known, ok := w.ends[p]; ok {
			end = known
			break
		}
		passed = append(passed, p)
		end, more = pass(end, revision(r, rev).GetEvents())
	}
	if w.ends == nil {
		w.ends = map[passage]place{}
	}
	for _, p := range passed {
		w.ends[p] = end
	}
	return end.path, end.file
}

// nextIndexed returns the first revision after rev in which path has an indexed event; 0 if there is none.
func nextIndexed(r storage.Reader, path string, rev uint64) uint64 {
	prefix := pastPrefix(path)
	for k := range r.Scan(storage.Span{Start: pastKey(path, rev+1), End: after(prefix), KeysOnly: true}) {
		return number(k[len(prefix):])
	}
	return 0
}

// pass takes a file through the events of one revision. exists is false if it is removed, or history has lost it.
func pass(at place, events []*command.LockEvent) (_ place, exists bool) {
	ofPath := func(ev *command.LockEvent) bool { return ev.Path == at.path && ev.Before != nil }
	if first := slices.IndexFunc(events, ofPath); first < 0 || !sameFile(events[first].Before, at.file) {
		return at, false
	}
	i := slices.IndexFunc(events, func(ev *command.LockEvent) bool { return ofPath(ev) && ev.File == nil })
	if i < 0 {
		return at, true
	}
	// Only a rename puts an old file where there was none, and does so in the event after that of the old path.
	at.file = events[i].Before
	if i+1 == len(events) || !sameFile(events[i+1].File, at.file) || !events[i+1].Before.GetAbsent() {
		return at, false
	}
	return place{events[i+1].Path, at.file}, true
}

func sameFile(f, g *command.LockFile) bool {
	return f != nil && !f.Absent && f.Created == g.Created && f.Dir == g.Dir
}
