package extract

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// maxLinks is how many symbolic links a path may lead through, as in the kernel.
const maxLinks = 40

// descriptorPath names an open file, wherever it has been moved.
func descriptorPath(f *os.File) string { return fmt.Sprint("/proc/self/fd/", f.Fd()) }

var errNotFollowed = errors.New("is not followed; name the directory itself")

// openParent opens the directory of a target. It follows only the symbolic links of root and of this user: with one of
// their own, another user could have their files restored into any directory.
func openParent(target string) (*os.File, error) {
	path, links := filepath.Dir(target), 0
	dir, err := openBelow(nil, path, &links)
	if errors.Is(err, errNotFollowed) {
		return nil, fmt.Errorf("open %s: %w with --to", path, err)
	} else if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	opened, err := dir.Stat()
	named, namedErr := os.Stat(path)
	if err = errors.Join(err, namedErr); err == nil && !os.SameFile(opened, named) { // as below /proc/PID/root
		err = fmt.Errorf("%s is not where its symbolic links point; name the directory itself with --to", path)
	}
	if err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	return dir, nil
}

// OpenPath opens a path with O_PATH. It follows only the symbolic links of root and of this user.
func OpenPath(path string) (*os.File, error) { return openBelow(nil, path, new(int)) }

// openBelow opens a path one name at a time. A relative one begins at from, or if that is nil at the working directory.
func openBelow(from *os.File, path string, links *int) (*os.File, error) {
	start := "."
	if filepath.IsAbs(path) {
		start = "/"
	} else if from != nil {
		start = descriptorPath(from)
	}
	dir, err := os.OpenFile(start, unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	for name := range strings.FieldsFuncSeq(path, func(r rune) bool { return r == '/' }) {
		next, err := openEntry(dir, name, links)
		if dir.Close(); err != nil {
			return nil, err
		}
		dir = next
	}
	return dir, nil
}

// openEntry opens an entry of a directory, or what it points to if it is a link that may be followed.
func openEntry(dir *os.File, name string, links *int) (*os.File, error) {
	entry, err := os.OpenFile(descriptorPath(dir)+"/"+name, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, errors.Unwrap(err)
	}
	var st unix.Stat_t
	err = syscall("stat", name, func() error { return unix.Fstat(int(entry.Fd()), &st) })
	if err == nil && st.Mode&unix.S_IFMT != unix.S_IFLNK {
		return entry, nil
	}
	defer entry.Close()
	switch *links++; {
	case err != nil:
		return nil, err
	case st.Uid != 0 && int(st.Uid) != os.Geteuid():
		return nil, fmt.Errorf("%q is a symbolic link of user %d, and %w", name, st.Uid, errNotFollowed)
	case *links > maxLinks:
		return nil, unix.ELOOP
	}
	text, n := make([]byte, unix.PathMax), 0
	err = syscall("readlink", name, func() (err error) {
		n, err = unix.Readlinkat(int(entry.Fd()), "", text)
		return err
	})
	if err != nil {
		return nil, err
	}
	return openBelow(dir, string(text[:n]), links)
}
