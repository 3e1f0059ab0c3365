package compose

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"missingos/scheduler/jobspec"
)

// This file decides where the copy of a bind mount is (docs/design/compose.md#where-a-copy-is).

// A place ties a path of this machine to its copy. The path is known in two ways: moving the Compose file keeps the
// origin, and moving the whole project keeps the name.
type place struct {
	Path   string `json:"path,omitempty"`   // of the copy, in the project's directory
	Name   string `json:"name,omitempty"`   // files/... or parent/... from the Compose file, or host/...
	Origin string `json:"origin,omitempty"` // absolute, without symbolic links
}

// realPath follows the symbolic links in as much of an absolute path as exists.
func realPath(name string) string {
	if resolved, err := filepath.EvalSymlinks(name); err == nil || filepath.Dir(name) == name {
		return resolved
	}
	return filepath.Join(realPath(filepath.Dir(name)), filepath.Base(name))
}

// exists is also true if that cannot be told.
func exists(name string) bool {
	_, err := os.Lstat(name)
	return !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR)
}

// collides tells whether two places would share files in the store that they do not share on this machine.
func (p place) collides(other place) bool {
	if len(other.Path) < len(p.Path) {
		p, other = other, p
	}
	below := strings.TrimPrefix(other.Path, p.Path)
	return jobspec.Within(other.Path, p.Path) && other.Origin != p.Origin+below && other.Name != p.Name+below
}

// placeCopies points each bind mount at the copy that services have written to, however the file now names it.
func (s *Store) placeCopies(app *App) {
	var placed, earlier []place
	for _, m := range s.Mounts {
		if m.Path != "" && exists(s.Local(m.Source)) {
			earlier = append(earlier, m.place)
		}
	}
	slices.SortStableFunc(earlier, func(a, b place) int { return cmp.Compare(len(b.Origin), len(a.Origin)) })

	// A mount keeps its copy if its origin is the same, or else its name.
	open := app.binds()
	for _, byName := range []bool{false, true} {
		open = slices.DeleteFunc(open, func(b bind) bool {
			own, found := s.ownPlace(b)
			kept := place{own.Path, b.Name, b.Origin}
			if !found || own.Origin != b.Origin && (!byName || own.Name != b.Name) ||
				byName && slices.ContainsFunc(placed, kept.collides) {
				return false
			}
			placed = append(placed, kept)
			s.moveBind(b, kept.Path)
			return true
		})
	}

	// The others go by the copies that they overlap, outer directories first.
	slices.SortStableFunc(open, func(a, b bind) int { return cmp.Compare(len(a.Origin), len(b.Origin)) })
	for _, b := range open {
		s.moveBind(b, s.choosePath(b.place, placed, earlier))
		if b.writable {
			placed = append(placed, b.place)
		}
	}
	app.chooseExclusive()
}

// A bind is a service's mount of a path of this machine.
type bind struct {
	*upload
	service *Service
}

// binds lists the writable ones first.
func (a *App) binds() (all []bind) {
	for _, writable := range []bool{true, false} {
		for _, s := range a.Services {
			for i, u := range s.uploads {
				if u.source != "" && u.writable == writable {
					all = append(all, bind{&s.uploads[i], s})
				}
			}
		}
	}
	return all
}

// ownPlace returns what the service last had at the target of b.
func (s *Store) ownPlace(b bind) (place, bool) {
	for _, m := range s.Mounts {
		own := m.Service == b.service.Name && m.Target == b.target || m.Service == "" && m.Name == b.Name
		if own && m.Path != "" && !m.Replaced {
			return m.place, true
		}
	}
	return place{}, false
}

func (s *Store) moveBind(b bind, to string) {
	v := b.service.spec.Volumes[b.target]
	b.Path, v.Source = to, path.Join(b.service.dir, to)
	b.service.spec.Volumes[b.target] = v
	if !exists(b.Origin) {
		info, err := os.Stat(s.Local(v.Source))
		b.isFile = err == nil && !info.IsDir()
	}
}

// choosePath returns the path for a copy, given those that are placed by this command and those of earlier ones.
func (s *Store) choosePath(p place, placed, earlier []place) string {
	free := func(at string, others []place) bool {
		return !slices.ContainsFunc(others, place{at, p.Name, p.Origin}.collides)
	}
	known := slices.Concat(placed, earlier)
	for _, k := range known {
		at := k.Path + strings.TrimPrefix(p.Origin, k.Origin)
		if jobspec.Within(p.Origin, k.Origin) && free(at, placed) {
			return at
		}
	}
	for _, k := range known {
		if at := k.Path + strings.TrimPrefix(p.Name, k.Name); jobspec.Within(p.Name, k.Name) && free(at, placed) {
			return at
		}
	}
	for _, k := range known { // the mount was widened
		at, fits := strings.CutSuffix(k.Path, strings.TrimPrefix(k.Origin, p.Origin))
		if jobspec.Within(k.Origin, p.Origin) && fits && free(at, known) {
			return at
		}
	}
	apart := fmt.Sprintf("other/%.8x", sha256.Sum256([]byte(p.Origin)))
	if !free(p.Name, known) || exists(filepath.Join(s.dir, apart)) {
		return apart
	}
	return p.Name
}
