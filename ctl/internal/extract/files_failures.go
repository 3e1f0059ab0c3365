package extract

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// maxPathBytes bounds a path below the top. With the staging directory before it and .dc/ctl after it, it still fits
// into a system call. It also bounds the memory for a very deep tree, whose paths grow with the square of its depth.
const maxPathBytes = 4050

var errLongPath = fmt.Errorf("its path is more than %d bytes longer than that of the restored directory; "+
	"restore it separately, with --to", maxPathBytes)

// A Failure is a file that could not be restored as it was.
type Failure struct {
	Path    string `json:"path"`
	Problem string `json:"problem"`
}

// failures are those of one restore. They are safe for concurrent use.
type failures struct {
	mu      sync.Mutex
	all     []Failure
	leftOut map[string]bool // names below the top
}

// covers tells whether a name or its directory is left out. It must be asked about directories from the top down.
func (f *failures) covers(name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.leftOut[path.Dir(name)] {
		f.leftOut[name] = true
	}
	return f.leftOut[name]
}

func (f *failures) sorted() []Failure {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.SortedStableFunc(slices.Values(f.all), func(a, b Failure) int { return cmp.Compare(a.Path, b.Path) })
}

func (t *tree) fail(name, problem string) {
	t.failures.mu.Lock()
	defer t.failures.mu.Unlock()
	t.failures.all = append(t.failures.all, Failure{t.shownPath(name), problem})
}

// leaveOut gives up a name, with all that is below it.
func (t *tree) leaveOut(cause error, name string) {
	t.fail(name, "is left out: "+withoutPath(cause))
	t.failures.mu.Lock()
	defer t.failures.mu.Unlock()
	if t.failures.leftOut == nil {
		t.failures.leftOut = map[string]bool{}
	}
	t.failures.leftOut[name] = true
}

// skips leaves an item out if the restore can go on after err. Without the top there is nothing to go on with.
func (t *tree) skips(it *item, err error) bool {
	if !concernsOneFile(err) || it.names[0] == "." {
		return false
	}
	for _, name := range it.names {
		t.leaveOut(err, name)
	}
	return true
}

// withoutAttribute notes that an attribute could not be set, and returns err only if the restore cannot go on. ENOSPC
// is how ext4 refuses a large extended attribute, and EDQUOT how a filesystem refuses an owner who is over quota.
func (t *tree) withoutAttribute(in *inode, err error) error {
	if !concernsOneFile(err) && !errors.Is(err, unix.ENOSPC) && !errors.Is(err, unix.EDQUOT) {
		return err
	}
	t.fail(in.names[0], "lacks an attribute: "+withoutPath(err))
	return nil
}

// concernsOneFile tells a file that is damaged in the backup, or that the target cannot hold, from a failure that the
// following files would meet too, such as a full disk or a server that is down.
func concernsOneFile(err error) bool {
	switch errno, _ := errors.AsType[unix.Errno](err); errno {
	case unix.EPERM, unix.EACCES, unix.EINVAL, unix.EILSEQ, unix.EEXIST, unix.ENAMETOOLONG, unix.EFBIG, unix.EMLINK,
		unix.E2BIG, unix.ERANGE, unix.EOVERFLOW, unix.ENOTSUP, unix.ENOSYS:
		return true
	}
	return errors.Is(err, dc.Corrupt)
}

// withoutPath drops the path in the staging directory from the error of a system call.
func withoutPath(err error) string {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return fmt.Sprintf("%s: %v", e.Op, e.Err)
	}
	if e, ok := errors.AsType[*os.LinkError](err); ok {
		return fmt.Sprintf("%s: %v", e.Op, e.Err)
	}
	return err.Error()
}
