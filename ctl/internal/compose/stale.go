package compose

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"missingos/scheduler/jobspec"
)

// This file tells an edit from an outdated copy of a service's data (docs/design/compose.md#copies).

var emptyDigest = fmt.Sprintf("%x", sha256.Sum256(nil))

func (f file) hasContent() bool {
	return f.Mode.IsRegular() && f.Content != "" && f.Content != emptyDigest
}

// hasEntries is false only for an empty directory, and for what does not exist.
func hasEntries(name string) bool {
	if info, err := os.Stat(name); err != nil || !info.IsDir() {
		return exists(name)
	}
	dir, err := os.Open(name)
	if err == nil {
		defer dir.Close()
		_, err = dir.Readdirnames(1)
	}
	return err != io.EOF
}

// hasWrites tells whether a copy has other files than were copied, or cannot be read. It reads only files that were
// copied, and stops at the first difference.
func (s *Store) hasWrites(dir string) bool {
	if !hasEntries(filepath.Join(s.dir, dir)) {
		return false
	}
	missing := 0
	for name, f := range s.Files {
		if jobspec.Within(name, dir) && !f.Mode.IsDir() {
			missing++
		}
	}
	err := filepath.WalkDir(filepath.Join(s.dir, dir), func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		name = strings.TrimPrefix(name, s.dir+"/")
		if copied, known := s.Files[name]; known {
			if stored, err := s.describe(name); err == nil && stored.sameContent(copied) {
				missing--
				return nil
			}
		}
		return errors.New("it differs")
	})
	return err != nil || missing > 0
}

// whyStale tells why a changed file may be older than the data that it would join, or "".
func (s *fileScan) whyStale(c fileChange) string {
	if s.trusted {
		return ""
	}
	why := ""
	switch from := s.store.originOf(c.path); {
	case from != "" && from != onThisMachine(c.source) && s.joinsData(c.path):
		why = "the last copy came from " + from
	case !c.Mode.IsRegular():
	case c.ModifiedNs < s.store.Files[c.path].ModifiedNs:
		why = "it is older than the file that was last copied"
	case from == "" && c.ModifiedNs < s.store.savedNs: // release 0.13 recorded neither origins nor times
		why = "it is older than the last `up`"
	case !c.sameContent(s.store.Files[c.path]) && withinAny(c.path, s.store.Written...):
		why = s.whyStaleDespiteItsTime(c)
	}
	for _, dir := range s.store.Written {
		if why != "" && jobspec.Within(c.path, dir) && s.hasWrites(dir) {
			return why
		}
	}
	return ""
}

// whyStaleDespiteItsTime is for a copy in which services have changed files. cp, scp and git give old files new times.
func (s *fileScan) whyStaleDespiteItsTime(c fileChange) string {
	if !s.isAltered(c.path) {
		return ""
	}
	if slices.Contains(s.store.Earlier[c.path], shortDigest(c.file)) {
		return "an earlier `up` has replaced this version of it"
	}
	for _, dir := range s.altered {
		if jobspec.Within(c.path, dir) && s.rewritten[dir] != "" {
			return "it has come together with an old version of " + s.rewritten[dir]
		}
	}
	return ""
}

// isAltered tells whether a path is in a mount in which services have changed or removed a file that was copied.
func (s *fileScan) isAltered(name string) bool {
	if s.seeded == nil {
		s.surveyCopies()
	}
	return withinAny(name, s.altered...)
}

func (s *fileScan) hasWrites(dir string) bool {
	if _, known := s.written[dir]; !known {
		s.written[dir] = s.store.hasWrites(dir)
	}
	return s.written[dir]
}

// joinsData tells a file among a service's data from code or configuration, beside which a service may keep a cache or
// a log. It is data if services have changed files that were copied, or have filled its directory by themselves.
func (s *fileScan) joinsData(name string) bool {
	if s.seeded == nil {
		s.surveyCopies()
	}
	dir := name
	for dir != "." && !exists(filepath.Join(s.store.dir, dir)) {
		dir = filepath.Dir(dir)
	}
	return withinAny(name, s.altered...) || !s.seeded[dir] && s.hasWrites(dir)
}

// surveyCopies sets seeded, altered and rewritten.
func (s *fileScan) surveyCopies() {
	s.seeded, s.rewritten = map[string]bool{}, map[string]string{}
	for name, copied := range s.store.Files {
		// A file such as .gitignore only keeps a directory for data in a repository.
		if copied.hasContent() && !strings.HasPrefix(filepath.Base(name), ".") {
			for dir := name; dir != "." && !s.seeded[dir]; dir = filepath.Dir(dir) {
				s.seeded[dir] = true
			}
		}
		local := s.local[name]
		onlyNewTime := local.sameContent(copied) && copied.ModifiedNs != 0 && local.ModifiedNs != copied.ModifiedNs
		for _, dir := range s.store.Written {
			known := withinAny(dir, s.altered...) && (!onlyNewTime || s.rewritten[dir] != "")
			if !jobspec.Within(name, dir) || known {
				continue
			}
			if stored, err := s.store.describe(name); err != nil || !stored.sameContent(copied) {
				if s.altered = appendNew(s.altered, dir); onlyNewTime {
					s.rewritten[dir] = local.source
				}
			}
		}
	}
}

// keepsMode tells whether a stored file with the right content keeps its mode and owner, on which a database may
// depend.
func (s *fileScan) keepsMode(c fileChange, copied file) bool {
	switch store := s.store; {
	case !withinAny(c.path, store.Written...), withinAny(c.path, store.Incomplete...),
		!hasEntries(filepath.Join(store.dir, c.path)):
		return false
	case c.replaces.Mode != copied.Mode: // a service has made the file, or has set its mode
		return true
	case c.Mode.IsDir() && (!hasEntries(c.source) || store.originOf(c.path) == ""): // it may be another checkout's
		return true
	}
	return s.whyStale(c) != ""
}

// originOf returns the HOST:PATH from which a path of the store was last copied, or "".
func (s *Store) originOf(name string) string {
	for dir := name; dir != "."; dir = filepath.Dir(dir) {
		if from := s.Origins[dir]; from != "" {
			return from + strings.TrimPrefix(name, dir)
		}
	}
	return ""
}

// repeats tells whether this machine now has for the path to what was once copied to from, as after a rename here.
func (s *fileScan) repeats(from, to string) bool {
	return s.hasFilesOf(s.store, from, to, file.sameContent)
}

// hasMovedFilesOf is repeats for another project. Equal files that are newer are those of a fresh checkout.
func (s *fileScan) hasMovedFilesOf(other *Store, from, to string) bool {
	return s.hasFilesOf(other, from, to, func(local, copied file) bool {
		return local.sameContent(copied) && local.ModifiedNs <= cmp.Or(copied.ModifiedNs, other.savedNs)
	})
}

func (s *fileScan) hasFilesOf(store *Store, from, to string, same func(local, copied file) bool) bool {
	if from == "" || to == "" {
		return false
	}
	equal, all := 0, 0
	for name, f := range store.Files {
		if !jobspec.Within(name, from) || !f.hasContent() {
			continue
		}
		all++
		if same(s.local[to+strings.TrimPrefix(name, from)].file, f) {
			equal++
		}
	}
	return 2*equal > all // some may have been edited since
}

// inherit is for a copy that the user may have moved in the store. What was copied to its old path is not copied again.
func (s *fileScan) inherit(from, to string) {
	store := s.store
	moved := !exists(filepath.Join(store.dir, from)) || s.repeats(from, to)
	if from == "" || to == "" || !moved || !hasEntries(filepath.Join(store.dir, to)) {
		return
	}
	for name, f := range maps.Clone(store.Files) {
		now := to + strings.TrimPrefix(name, from)
		if _, known := store.Files[now]; jobspec.Within(name, from) && !known && s.local[now].path != "" {
			store.Files[now] = f
		}
	}
	if store.Origins[to] == "" {
		store.Origins[to] = store.originOf(from)
	}
}

// checkComplete refuses a first copy that was interrupted, unless this command will complete it.
func (s *fileScan) checkComplete(u upload) error {
	for _, dir := range s.store.Incomplete {
		stored := filepath.Join(s.store.dir, dir)
		if !jobspec.Overlap(dir, u.Path) || !exists(stored) {
			continue
		}
		inner := max(dir, u.Path)
		source := u.Origin + strings.TrimPrefix(inner, u.Path)
		if from := s.store.originOf(inner); from != onThisMachine(source) || !hasEntries(source) {
			return fmt.Errorf("the copy of %s was interrupted; run `up` with those files again, or remove %s",
				from, stored)
		}
	}
	return nil
}

// noteOrigins records where the files come from, and which copies are new.
func (s *fileScan) noteOrigins(mounts []mount) {
	store := s.store
	for _, m := range mounts {
		switch {
		case m.Origin == "":
		case hasEntries(m.Origin):
			maps.DeleteFunc(store.Origins, func(dir, _ string) bool { return jobspec.Within(dir, m.Path) })
			store.Origins[m.Path] = onThisMachine(m.Origin)
			if !m.readOnly && !exists(store.Local(m.Source)) && store.Files[m.Path] == (file{}) {
				store.Incomplete = appendNew(store.Incomplete, m.Path)
			}
		case store.originOf(m.Path) == "":
			store.Origins[m.Path] = onThisMachine(m.Origin)
		}
	}
}
