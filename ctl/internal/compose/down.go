package compose

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/compose-spec/compose-go/v2/types"
)

// Deletable returns the sources that `down -v` deletes, and those of the project that it keeps. As in Docker, it
// deletes only the volumes of the file's enabled services, and with orphans the anonymous ones of services that have
// left it. Without a file it deletes all.
func (s *Store) Deletable(project *types.Project, orphans bool) (deleted, kept []string) {
	if project == nil {
		return append(slices.Clone(s.Volumes), s.AnonymousVolumes()), nil
	}
	var used, anonymous []string
	for _, v := range project.WithoutUnnecessaryResources().Volumes {
		used = append(used, volumeDir(s.uid, v.Name))
	}
	services, _ := os.ReadDir(s.Local(s.AnonymousVolumes()))
	for _, entry := range services {
		_, enabled := project.Services[entry.Name()]
		_, disabled := project.DisabledServices[entry.Name()]
		oneOff := strings.HasPrefix(entry.Name(), "@")
		if source := path.Join(s.AnonymousVolumes(), entry.Name()); enabled || oneOff || orphans && !disabled {
			anonymous = append(anonymous, source)
		} else {
			kept = append(kept, source)
		}
	}
	if len(kept) == 0 && len(anonymous) > 0 {
		anonymous = []string{s.AnonymousVolumes()}
	}
	for _, source := range s.Volumes {
		if slices.Contains(used, source) {
			deleted = append(deleted, source)
		} else if exists(s.Local(source)) {
			kept = append(kept, source)
		}
	}
	return append(deleted, anonymous...), kept
}

// SaveOrRemove is Save, but removes the directory of a project that has no services, files or settings left. It must be
// the last change under the lock, whose file goes too.
func (s *Store) SaveOrRemove() error {
	if err := s.Save(); err != nil || len(s.Services)+len(s.Volumes)+len(s.Secrets) > 0 || s.Disks.ByDefault {
		return err
	}
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		name := filepath.Join(s.dir, e.Name())
		if name != s.stateFile() && name != s.lockName() && (!e.IsDir() || os.Remove(name) != nil) {
			return nil
		}
	}
	if err := errors.Join(os.Remove(s.stateFile()), os.Remove(s.lockName())); err != nil {
		return err
	}
	_ = os.Remove(s.dir) // unless another command has begun meanwhile
	return nil
}

// IsLockFile tells whether an open file still is the project's lock, and has not been removed with the project.
func (s *Store) IsLockFile(f *os.File) (bool, error) {
	now, err := os.Stat(s.lockName())
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	held, err := f.Stat()
	if errors.Is(err, syscall.ESTALE) {
		return false, nil
	}
	return err == nil && os.SameFile(now, held), err
}
