package extract

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/srv/backup"
	"missingos/srv/dc/file"
)

// maxWriters is how many files are written at a time.
const maxWriters = 16

// A writer creates the items of a tree in a staging directory.
type writer struct {
	*tree
	to       string
	staging  *stagingDir
	progress *backup.Progress
	owners   map[uint32]bool
	images   []string // the names of disks' images
	losses   losses
	result   Result

	madeNames, madeBytes, openFiles atomic.Int64

	mu       sync.Mutex
	salvaged []Salvaged
}

// write creates the directories from the top down, and then the files. The directories get their attributes last and
// from the bottom up, so that these change nothing that is created and forbid nothing.
func (t *tree) write(ctx context.Context, to string) (_ Result, err error) {
	w := &writer{tree: t, to: to, owners: map[uint32]bool{}, result: Result{Kind: "file"}}
	if len(t.levels) > 0 {
		w.result.Kind = "directory"
	}
	pieces, err := t.newSorter(byFrame)
	if err != nil {
		return Result{}, err
	}
	defer pieces.close()
	blockless, err := w.plan(ctx, pieces)
	if err != nil {
		return Result{}, err
	}
	if w.staging, err = openStaging(to); err != nil {
		return Result{}, err
	}
	defer func() { err = cmp.Or(err, w.staging.remove()) }()
	w.progress = t.phase("writing files")
	w.progress.Total.Store(w.result.Bytes)
	for _, dirs := range t.levels {
		if err := w.each(ctx, dirs, w.makeDir); err != nil {
			return Result{}, err
		}
	}
	if err := w.each(ctx, blockless, w.writeBlockless); err != nil {
		return Result{}, err
	}
	if err := w.writeFrames(ctx, pieces); err != nil {
		return Result{}, err
	}
	if err := w.markMissingDisks(); err != nil {
		return Result{}, err
	}
	for _, dirs := range slices.Backward(t.levels) {
		if err := w.each(ctx, dirs, w.finishDir); err != nil {
			return Result{}, err
		}
	}
	w.result.Count, w.result.Bytes = w.madeNames.Load(), w.madeBytes.Load()
	w.result.Notes, w.result.FailedFiles = w.losses.notes(), w.failures.sorted()
	slices.SortFunc(w.salvaged, func(a, b Salvaged) int { return cmp.Compare(a.Path, b.Path) })
	w.result.SalvagedFiles = w.salvaged
	return w.result, w.staging.publish()
}

// each reads the rows of items in this goroutine, and passes them to step in others.
func (w *writer) each(ctx context.Context, items []*item, step func(context.Context, *inode, string) error) error {
	steps, running := errgroup.WithContext(ctx)
	steps.SetLimit(maxWriters)
	for _, it := range items {
		if it.names = slices.DeleteFunc(it.names, w.failures.covers); len(it.names) == 0 {
			continue
		}
		in, err := w.inode(it)
		if err != nil || running.Err() != nil {
			return cmp.Or(steps.Wait(), err, ctx.Err())
		}
		steps.Go(func() error { return w.outcome(it, step(running, in, w.staging.path(in.names[0]))) })
	}
	return steps.Wait()
}

// outcome takes the result of a step for an item, and returns an error only if the restore cannot go on.
func (w *writer) outcome(it *item, err error) error {
	if w.skips(it, err) {
		return nil
	}
	if e, ok := errors.AsType[*fs.PathError](err); ok && w.staging.contains(e.Path) {
		e.Path = filepath.Join(w.to, it.names[0])
	}
	return err
}

func (w *writer) makeDir(_ context.Context, in *inode, path string) error {
	if err := os.Mkdir(path, 0o700); err != nil {
		return err
	}
	w.madeNames.Add(1)
	w.configure(in, path, w.layoutSettings(in))
	return nil
}

func (w *writer) finishDir(_ context.Context, in *inode, path string) error {
	w.configure(in, path, w.otherSettings(in))
	return w.setAttributes(in, path)
}

// finishFile gives a file that has its content its other names and its attributes.
func (w *writer) finishFile(in *inode, path string) error {
	w.madeNames.Add(1)
	w.madeBytes.Add(in.bytes)
	w.noteSalvaged(in)
	for _, name := range in.names[1:] {
		switch err := os.Link(path, w.staging.path(name)); {
		case concernsOneFile(err):
			w.leaveOut(err, name)
		case err != nil:
			return err
		default:
			w.madeNames.Add(1)
		}
	}
	if err := w.markDisk(in, path); err != nil {
		return err
	}
	if int(in.Nlink) > len(in.names) {
		w.lose(in, "hard links to names that were not restored")
	}
	return w.setAttributes(in, path)
}

// setAttributes sets the owners first, since that clears set-id bits and capabilities. What this user or the filesystem
// cannot set is noted.
func (w *writer) setAttributes(in *inode, path string) error {
	mode := in.Mode &^ file.TypeMask
	if err := os.Lchown(path, int(in.Uid), int(in.Gid)); err != nil {
		mode &^= unix.S_ISUID | unix.S_ISGID
		if refused(err) {
			w.lose(in, "owners and set-id bits, which only root can set")
		} else if err := w.withoutAttribute(in, err); err != nil {
			return err
		}
	}
	if err := w.setImageOwner(in, path); err != nil {
		return err
	}
	for _, x := range in.xattrs {
		err := syscall(fmt.Sprintf("setxattr %q", x.name), path, func() error {
			return unix.Lsetxattr(path, x.name, x.value, 0)
		})
		if refused(err) {
			w.lose(in, fmt.Sprintf("extended attributes or access control lists (%v)", errors.Unwrap(err)))
			continue
		}
		if err != nil && strings.HasPrefix(x.name, "system.posix_acl") {
			mode &^= 0o077 // these bits alone could admit users whom the list kept out
		}
		if err := w.withoutAttribute(in, err); err != nil {
			return err
		}
	}
	if in.Mode&file.TypeMask != unix.S_IFLNK {
		err := syscall("chmod", path, func() error { return unix.Chmod(path, mode) })
		if err := w.withoutAttribute(in, err); err != nil {
			return err
		}
	}
	times := []unix.Timespec{unix.NsecToTimespec(in.Atime), unix.NsecToTimespec(in.Mtime)}
	return w.withoutAttribute(in, syscall("utimensat", path, func() error {
		return unix.UtimesNanoAt(unix.AT_FDCWD, path, times, unix.AT_SYMLINK_NOFOLLOW)
	}))
}

// setImageOwner restores the user and group that a file has in containers (file.ImageOwner).
func (w *writer) setImageOwner(in *inode, path string) error {
	if in.ImageUid == 0 && in.ImageGid == 0 {
		return nil
	}
	const name = "system.dc.image-owner"
	owner := imageID(in.ImageUid) + ":" + imageID(in.ImageGid)
	err := syscall("setxattr "+name, path, func() error { return unix.Lsetxattr(path, name, []byte(owner), 0) })
	if refused(err) {
		w.lose(in, "the owners that files have inside images")
		return nil
	}
	return w.withoutAttribute(in, err)
}

func imageID(recorded uint32) string {
	if recorded == 0 {
		return ""
	}
	return fmt.Sprint(recorded - 1)
}

// refused tells what this user may not do, or the filesystem cannot.
func refused(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, errors.ErrUnsupported)
}

// syscall repeats a call that the runtime's own signals have interrupted.
func syscall(op, path string, call func() error) error {
	for {
		switch err := call(); err {
		case nil:
			return nil
		case unix.EINTR:
		default:
			return &fs.PathError{Op: op, Path: path, Err: err}
		}
	}
}

func (w *writer) lose(in *inode, what string) { w.losses.add(what, w.shownPath(in.names[0])) }
