package ctl

import (
	"cmp"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/pathname"
)

const (
	scratchPrefix = ".dcctl-"
	// scratchAge is how long the directory of an interrupted run is kept: as long as its jobs are by default.
	scratchAge = dc.JobAge
)

// scratchName matches what newName makes, and no name that a person would choose.
var scratchName = regexp.MustCompile(`^` + regexp.QuoteMeta(scratchPrefix) + `(each|map|xargs-\w+)-[a-z2-7]{16}$`)

// A scratchArea is the directory of /dc/data in which runs of each and xargs make their scratch directories.
type scratchArea struct {
	mount string
	dir   string // relative to the mount
}

// A scratch is a directory that only its user can enter. It is locked while a dcctl uses it.
type scratch struct {
	path string
	lock *os.File
}

func stateDirFlag(fs *flag.FlagSet, dir *string) {
	fs.StringVar(dir, "state-dir", "", "keep temporary files in this `directory` of /dc/data, instead of at its top")
}

// newScratchArea takes the value of --state-dir.
func newScratchArea(env *Env, dir string) (scratchArea, error) {
	mount, err := env.mount()
	if err == nil {
		mount, err = filepath.Abs(mount)
	}
	if err != nil || dir == "" {
		return scratchArea{mount, "data"}, err
	}
	inside, ok := belowMount(mount, dir)
	if !ok || !strings.HasPrefix(inside+"/", "data/") {
		return scratchArea{}, usagef("--state-dir: %s is not a directory in %s/data", dir, mount)
	}
	return scratchArea{mount, inside}, nil
}

// belowMount returns an existing path relative to the mount, if it leads there.
func belowMount(mount, path string) (string, bool) {
	path, err1 := absolute(path)
	path, err2 := filepath.EvalSymlinks(path)
	mount, err3 := filepath.EvalSymlinks(mount)
	inside, err4 := filepath.Rel(mount, path)
	return inside, cmp.Or(err1, err2, err3, err4) == nil && filepath.IsLocal(inside)
}

// absolute is filepath.Abs for a path in which ".." may follow a symbolic link, as may one after the working directory.
// It resolves the path up to its last "..", or leaves that to whoever opens it.
func absolute(path string) (string, error) {
	if !filepath.IsAbs(path) {
		dir, err := os.Getwd()
		if err != nil {
			return "", err
		}
		path = dir + "/" + path
	}
	path = pathname.Clean(path)
	if i := strings.LastIndex(path+"/", "/../"); i >= 0 {
		end := i + len("/..")
		if dir, err := filepath.EvalSymlinks(path[:end]); err == nil {
			return filepath.Join(dir, path[end:]), nil
		}
	}
	return path, nil
}

// randomName cannot be guessed, so nobody else can take it first.
func randomName(prefix string) string { return prefix + "-" + strings.ToLower(rand.Text()[:16]) }

// newName returns a path for create, relative to the mount.
func (a scratchArea) newName(kind string) string {
	return filepath.Join(a.dir, randomName(scratchPrefix+kind))
}

func (a scratchArea) create(name string) (*scratch, error) {
	path := filepath.Join(a.mount, name)
	if err := os.Mkdir(path, 0o700); err != nil {
		return nil, fmt.Errorf("cannot make a temporary directory (see --state-dir): %w", err)
	}
	s, err := lockScratch(path)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(path))
	}
	return s, nil
}

// lockScratch fails with EWOULDBLOCK if the directory is in use.
func lockScratch(path string) (*scratch, error) {
	f, err := os.OpenFile(path+"/lock", os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	}
	if err != nil {
		f.Close()
		return nil, &os.PathError{Op: "flock", Path: f.Name(), Err: err}
	}
	return &scratch{path, f}, nil
}

// sweep removes the caller's scratch directories that were left long ago, and returns the remaining ones of a kind.
func (a scratchArea) sweep(kind string) (paths []string, err error) {
	entries, err := os.ReadDir(filepath.Join(a.mount, a.dir))
	for _, e := range entries {
		path := filepath.Join(a.mount, a.dir, e.Name())
		if !scratchName.MatchString(e.Name()) {
			continue
		}
		info, err := a.statOwn(path)
		if errors.Is(err, os.ErrNotExist) || errors.Is(err, os.ErrPermission) {
			continue
		} else if err != nil {
			return nil, err
		}
		if info.Mode().Perm() != 0o700 { // another user may have renamed a shared directory of the caller's
			continue
		}
		if time.Since(info.ModTime()) > scratchAge {
			if s, err := lockScratch(path); err == nil && s.remove() == nil {
				continue
			}
		}
		if strings.HasPrefix(e.Name(), scratchPrefix+kind) {
			paths = append(paths, path)
		}
	}
	return paths, err
}

// statOwn fails with os.ErrNotExist unless path is a directory of the caller's. After a login the caller's uid in the
// mount is not that of this process, but jobs/new belongs to whoever looks at it.
func (a scratchArea) statOwn(path string) (os.FileInfo, error) {
	info, err1 := os.Lstat(path)
	own, err2 := os.Stat(a.mount + "/jobs/new")
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	if !info.IsDir() || info.Sys().(*syscall.Stat_t).Uid != own.Sys().(*syscall.Stat_t).Uid {
		return nil, os.ErrNotExist
	}
	return info, nil
}

// publish creates or replaces a file so that readers see all of it or nothing.
func (s *scratch) publish(name string, data []byte) error {
	if err := os.WriteFile(s.path+"/new", data, 0o600); err != nil {
		return err
	}
	return os.Rename(s.path+"/new", s.path+"/"+name)
}

// remove empties the directory first. RemoveAll would try rmdir at once, and that failure would hide the run's own
// error in /dc/.dc/errors.
func (s *scratch) remove() error {
	defer s.lock.Close()
	entries, _ := os.ReadDir(s.path) // the last RemoveAll reports what is wrong
	for _, e := range entries {
		_ = os.RemoveAll(s.path + "/" + e.Name())
	}
	return os.RemoveAll(s.path)
}

// removeScratch only warns if it fails.
func (e *Env) removeScratch(s *scratch) {
	if err := s.remove(); err != nil {
		fmt.Fprintln(e.Stderr, "dcctl: cannot remove temporary files:", err)
	}
}
