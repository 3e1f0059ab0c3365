package extract

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const (
	scratchPrefix = "dcctl-restore-"
	// The cache of stored rows takes up to maxCacheBytes, and at most one in cacheShare of the free bytes.
	maxCacheBytes = dc.GiB
	cacheShare    = 8
)

// A scratchDir is the temporary directory of one run. A file in it is locked while it is in use, because in /dc/data
// and on NFS a lock on a directory excludes only within one mount. Releases up to 0.14 know only the lock on the
// directory, so that is taken and tested too.
type scratchDir struct {
	path  string
	files []*os.File // to close
}

// makeScratch also removes the directories that killed runs have left.
func makeScratch(tempDir string) (*scratchDir, error) {
	paths, _ := filepath.Glob(filepath.Join(tempDir, scratchPrefix+"*"))
	for _, path := range paths {
		if isAbandoned(path) {
			_ = os.RemoveAll(path) // the next run tries again
		}
	}
	path, err := os.MkdirTemp(tempDir, scratchPrefix)
	if err != nil {
		return nil, fmt.Errorf("%w; set TMPDIR to a directory for the backup's rows", err)
	}
	s := &scratchDir{path: path}
	for name, flags := range map[string]int{".": os.O_RDONLY, lockName: os.O_RDWR | os.O_CREATE} {
		f, err := s.open(name, flags)
		if err != nil {
			return nil, errors.Join(err, s.remove())
		}
		tryLock(f) // where that fails, so does the attempt of isAbandoned
	}
	return s, nil
}

func isAbandoned(path string) bool {
	dir, err := openOwnDir(unix.AT_FDCWD, path, path)
	if err != nil {
		return false
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(2)
	if len(names) == 0 || slices.Equal(names, []string{lockName}) { // it may be new, and not locked yet
		return false
	}
	lock, err := os.OpenFile(filepath.Join(descriptorPath(dir), lockName), os.O_RDWR, 0)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist) && tryLock(dir)
	}
	defer lock.Close()
	return tryLock(lock)
}

func tryLock(f *os.File) bool {
	return syscall("flock", f.Name(), func() error { return unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) }) == nil
}

// open opens a file until the directory is removed.
func (s *scratchDir) open(name string, flags int) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(s.path, name), flags, 0o600)
	if err == nil {
		s.files = append(s.files, f)
	}
	return f, adviseOnSpace(err)
}

func (s *scratchDir) cacheBytes() int64 {
	var st unix.Statfs_t
	if syscall("statfs", s.path, func() error { return unix.Statfs(s.path, &st) }) != nil {
		return 0
	}
	return int64(min(st.Bavail*uint64(st.Bsize)/cacheShare, maxCacheBytes))
}

func (s *scratchDir) remove() error {
	for _, f := range s.files {
		_ = f.Close() // nothing in it is needed, and NFS cannot remove an open file
	}
	return os.RemoveAll(s.path)
}

func adviseOnSpace(err error) error {
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, dc.NoSpace) {
		return fmt.Errorf("%w; set TMPDIR to a directory with more free space", err)
	}
	return err
}
