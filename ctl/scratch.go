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
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/pathname"
)

const (
	scratchPrefix = ".dcctl-"
	// scratchAge is how long the directory of an interrupted run is kept: as long as its jobs are by default.
	scratchAge = dc.JobAge
	// scratchSearchBits are added to the mode if a task of another user must reach what is inside.
	scratchSearchBits = 0o011
)

// scratchName matches what newName makes, and no name that a person would choose.
var scratchName = lazyregexp.New(`^` + regexp.QuoteMeta(scratchPrefix) + `(each|map|xargs-\w+)-[a-z2-7]{16}$`)

// scratchEntry matches the names that each, xargs and map make in a scratch directory.
var scratchEntry = lazyregexp.New(
	`^(lock|new|state\.json|\d+(\.end|\.wanted)?|xargs-.*|inputs|output|\.mapreduce-\d+)$`)

// A scratchArea is the directory of /dc/data in which runs of each and xargs make their scratch directories.
type scratchArea struct {
	mount string
	dir   string // relative to the mount
}

// A scratch is a directory that only its user can enter. It is locked while a dcctl uses it. Its parent may be another
// user's, who can put anything in its place, so dcctl uses it through a descriptor, and tasks check its inode number.
type scratch struct {
	path      string // leads through dir
	named     string // the path by which it was opened
	ino       uint64
	dir, lock *os.File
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

// mayBeReplaced is false for the top of /dc/data, which is root's and sticky. Tasks save their check there.
func (a scratchArea) mayBeReplaced() bool { return a.dir != "data" }

func (a scratchArea) create(name string) (*scratch, error) {
	named := filepath.Join(a.mount, name)
	if err := os.Mkdir(named, 0o700); err != nil {
		return nil, fmt.Errorf("cannot make a temporary directory (see --state-dir): %w", err)
	}
	s, err := a.open(named, func(path string) bool {
		entries, err := os.ReadDir(path)
		return err == nil && len(entries) == 0
	})
	if err != nil {
		_ = unix.Rmdir(named) // or a later sweep does
	}
	return s, err
}

// descriptorPath leads to an open directory, also for a child process.
func descriptorPath(dir *os.File) string {
	self, _ := os.Readlink("/proc/self") // getpid gives another number if /proc is that of an outer pid namespace
	return fmt.Sprintf("/proc/%s/fd/%d/.", self, dir.Fd())
}

func inodeOf(info os.FileInfo) uint64 { return info.Sys().(*syscall.Stat_t).Ino }

// open locks a private directory of the caller's, if accept says yes to its path. It fails with EWOULDBLOCK if the
// directory is in use.
func (a scratchArea) open(named string, accept func(path string) bool) (*scratch, error) {
	dir, err := os.OpenFile(named, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	s := &scratch{path: descriptorPath(dir), named: named, dir: dir}
	info, err := a.statOwn(s.path)
	if errors.Is(err, os.ErrNotExist) ||
		err == nil && (info.Mode().Perm()&^scratchSearchBits != 0o700 || !accept(s.path)) {
		err = fmt.Errorf("another user has replaced %s", named)
	}
	if err == nil {
		s.ino = inodeOf(info)
		s.lock, err = lockScratch(s.path)
	}
	if err != nil {
		return nil, errors.Join(s.withName(err), dir.Close())
	}
	return s, nil
}

// isLeftByARun tells a scratch directory from another private one of the caller's that was given such a name.
func isLeftByARun(path string) bool {
	entries, err := os.ReadDir(path)
	foreign := func(e os.DirEntry) bool { return !scratchEntry.MatchString(e.Name()) }
	marks := func(e os.DirEntry) bool { return e.Name() == "lock" || e.Name() == "state.json" }
	return err == nil && !slices.ContainsFunc(entries, foreign) &&
		(len(entries) == 0 || slices.ContainsFunc(entries, marks))
}

func lockScratch(path string) (*os.File, error) {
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
	return f, nil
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
			if s, err := a.open(path, isLeftByARun); err == nil && s.remove() == nil {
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
		return s.withName(err)
	}
	return os.Rename(s.path+"/new", s.path+"/"+name)
}

// withName gives an error the path that the user knows, by which explain also finds its cause.
func (s *scratch) withName(err error) error {
	if e, ok := errors.AsType[*os.PathError](err); ok {
		e.Path = strings.Replace(e.Path, s.path, s.named, 1)
	}
	return err
}

func (s *scratch) close() {
	s.lock.Close()
	s.dir.Close()
}

// remove uses the directory's name only for rmdir, which harms nothing that has taken its place.
func (s *scratch) remove() error {
	defer s.close()
	entries, err := os.ReadDir(s.path)
	for _, e := range entries {
		err = cmp.Or(err, os.RemoveAll(s.path+"/"+e.Name()))
	}
	var failed error = unix.EINTR
	for failed == unix.EINTR {
		failed = unix.Rmdir(s.named)
	}
	if failed == nil || failed == unix.ENOENT {
		return nil
	}
	return cmp.Or(s.withName(err), error(&os.PathError{Op: "rmdir", Path: s.named, Err: failed}))
}

// removeScratch only warns if it fails.
func (e *Env) removeScratch(s *scratch) {
	if err := s.remove(); err != nil {
		fmt.Fprintln(e.Stderr, "dcctl: cannot remove temporary files:", err)
	}
}
