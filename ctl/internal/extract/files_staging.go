package extract

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/fsync"
	"missingos/srv/dc/restorepb"
)

// The entries of a staging directory.
const (
	lockName = "lock"
	topName  = "partial"
)

// A stagingDir is a private directory beside the target, in which that is built. All paths begin at its descriptor
// or its parent's, so a user who may rename these cannot lead the writes or the result elsewhere.
type stagingDir struct {
	target            string
	parent, dir, lock *os.File
	root              string
}

// openStaging makes the staging directory of a target, or empties the one that a killed run has left.
func openStaging(target string) (_ *stagingDir, err error) {
	parent, err := openParent(target)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			parent.Close()
		}
	}()
	name := restorepb.StagingName(filepath.Base(target))
	path := filepath.Join(filepath.Dir(target), name)
	err = syscall("mkdir", path, func() error { return unix.Mkdirat(int(parent.Fd()), name, 0o700) })
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	dir, err := openOwnDir(int(parent.Fd()), name, path)
	if err != nil {
		return nil, err
	}
	s := &stagingDir{target: target, parent: parent, dir: dir, root: descriptorPath(dir)}
	if s.lock, err = os.OpenFile(filepath.Join(s.root, lockName), os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	err = syscall("flock", path, func() error { return unix.Flock(int(s.lock.Fd()), unix.LOCK_EX|unix.LOCK_NB) })
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = fmt.Errorf("another restore to %s is running", target)
	}
	if err == nil {
		err = s.reset()
	}
	if err != nil {
		return nil, errors.Join(err, s.lock.Close(), dir.Close())
	}
	return s, nil
}

// reset leaves the directory with only its lock, and with nothing that new files would inherit.
func (s *stagingDir) reset() error {
	err := syscall("removexattr", s.dir.Name(), func() error {
		return unix.Fremovexattr(int(s.dir.Fd()), "system.posix_acl_default")
	})
	if err != nil && !errors.Is(err, unix.ENODATA) && !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	_ = writeControl(s.root, "trash off") // outside /dc/data there is no trash either
	return cmp.Or(s.dir.Chmod(0o700), s.removeTop())
}

func (s *stagingDir) path(name string) string { return filepath.Join(s.root, topName, name) }

func (s *stagingDir) contains(path string) bool { return strings.HasPrefix(path, s.root+"/") }

func (s *stagingDir) removeTop() error {
	if _, err := os.Lstat(s.path(".")); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if writeControl(s.root, "remove-tree "+topName) == nil {
		return nil
	}
	// Other users than root need the rights back that the restored modes have taken.
	_ = filepath.WalkDir(s.path("."), func(path string, entry fs.DirEntry, _ error) error {
		if entry != nil && entry.IsDir() {
			_ = os.Chmod(path, 0o700) // RemoveAll reports what matters
		}
		return nil
	})
	return os.RemoveAll(s.path("."))
}

// publish gives the top its name, unless something else has taken that meanwhile.
func (s *stagingDir) publish() error {
	err := syscall("rename to", s.target, func() error {
		return unix.Renameat2(int(s.dir.Fd()), topName, int(s.parent.Fd()), filepath.Base(s.target), unix.RENAME_NOREPLACE)
	})
	if errors.Is(err, fs.ErrExist) {
		return exists(s.target)
	} else if err != nil {
		return err
	}
	return fsync.Path(descriptorPath(s.parent))
}

// remove removes the directory with all that is left in it.
func (s *stagingDir) remove() error {
	defer s.parent.Close()
	defer s.dir.Close()
	defer s.lock.Close()
	return cmp.Or(s.removeTop(), os.Remove(s.lock.Name()), syscall("rmdir", s.dir.Name(), func() error {
		return unix.Unlinkat(int(s.parent.Fd()), filepath.Base(s.dir.Name()), unix.AT_REMOVEDIR)
	}))
}
