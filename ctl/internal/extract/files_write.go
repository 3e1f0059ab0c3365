package extract

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/srv/backup"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// maxWriters is how many files are written at a time.
const maxWriters = 16

// A writer creates the items of a tree in a staging directory.
type writer struct {
	*tree
	to       string
	staging  *stagingDir
	blocks   *backup.BlockSet
	progress *backup.Progress
	owners   map[uint32]bool
	losses   losses
	result   Result

	madeNames, madeBytes atomic.Int64
}

// write creates the directories from the top down, and then the files. The directories get their attributes last and
// from the bottom up, so that these change nothing that is created and forbid nothing.
func (t *tree) write(ctx context.Context, to string) (_ Result, err error) {
	w := &writer{tree: t, to: to, owners: map[uint32]bool{}, result: Result{Kind: "file"}}
	if len(t.levels) > 0 {
		w.result.Kind = "directory"
	}
	files, err := w.survey(ctx)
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
	if err := w.each(ctx, files, w.makeFile); err != nil {
		return Result{}, err
	}
	for _, dirs := range slices.Backward(t.levels) {
		if err := w.each(ctx, dirs, w.finishDir); err != nil {
			return Result{}, err
		}
	}
	w.result.Count, w.result.Bytes = w.madeNames.Load(), w.madeBytes.Load()
	w.result.Notes, w.result.FailedFiles = w.losses.notes(), w.failures.sorted()
	return w.result, w.staging.publish()
}

// survey finds the blocks, and lists the items other than directories of which the backup has all. They are in the
// order of their creation, which is about that of their blocks.
func (w *writer) survey(ctx context.Context) (files []*item, err error) {
	w.phase("finding blocks")
	wanted, blocksOf := map[file.BlockID]bool{}, map[file.Ino][]file.BlockID{}
	sizes := map[file.Ino]int64{}
	inos := slices.Sorted(maps.Keys(w.items))
	for _, ino := range inos {
		in, err := w.inode(w.items[ino])
		if w.skips(w.items[ino], err) {
			continue
		}
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return nil, err
		}
		w.owners[in.Uid], sizes[ino] = true, in.contentBytes()
		for _, e := range in.extents {
			if len(e.Inline) == 0 {
				wanted[e.Block], blocksOf[ino] = true, append(blocksOf[ino], e.Block)
			}
		}
	}
	if w.blocks, err = w.backup.FindBlocks(ctx, wanted); err != nil {
		return nil, err
	}
	for _, ino := range inos {
		it := w.items[ino]
		if slices.ContainsFunc(blocksOf[ino], func(id file.BlockID) bool { return !w.blocks.Has(id) }) {
			for _, name := range it.names {
				w.result.MissingFiles = append(w.result.MissingFiles, w.shownPath(name))
			}
			continue
		}
		if w.result.Count, w.result.Bytes = w.result.Count+int64(len(it.names)), w.result.Bytes+sizes[ino]; !it.dir {
			files = append(files, it)
		}
	}
	if w.result.Count == 0 {
		return nil, dc.Errorf(dc.NotFound, "", w.shownPath(""),
			"backup %s lacks some of its blocks; try an earlier one with --backup", w.backup.ID)
	}
	return files, nil
}

// contentBytes leaves out holes.
func (in *inode) contentBytes() int64 {
	n := int64(len(in.Inline))
	for _, e := range in.extents {
		n += e.Len
	}
	return min(n, in.Size)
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
		steps.Go(func() error {
			err := step(running, in, w.staging.path(in.names[0]))
			if w.skips(it, err) {
				return nil
			}
			if e, ok := errors.AsType[*fs.PathError](err); ok && w.staging.contains(e.Path) {
				e.Path = filepath.Join(w.to, in.names[0])
			}
			return err
		})
	}
	return steps.Wait()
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

// makeFile creates a file under the first of its names that the target accepts, and links the others to that.
func (w *writer) makeFile(ctx context.Context, in *inode, path string) error {
	err := w.create(ctx, in, path)
	for concernsOneFile(err) && len(in.names) > 1 {
		w.leaveOut(err, in.names[0])
		in.names, path = in.names[1:], w.staging.path(in.names[1])
		err = w.create(ctx, in, path)
	}
	if err != nil {
		return err
	}
	w.madeNames.Add(1)
	w.madeBytes.Add(in.contentBytes())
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

func (w *writer) create(ctx context.Context, in *inode, path string) error {
	switch kind := in.Mode & file.TypeMask; kind {
	case unix.S_IFREG:
		return w.writeContent(ctx, in, path)
	case unix.S_IFLNK:
		return os.Symlink(string(in.Target), path)
	default:
		return syscall("mknod", path, func() error { return unix.Mknod(path, kind|0o600, int(in.Rdev)) })
	}
}

// writeContent writes the inline run, and the extents on top of it. What neither covers stays a hole.
func (w *writer) writeContent(ctx context.Context, in *inode, path string) (err error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() {
		if err = cmp.Or(err, f.Close()); !concernsOneFile(err) {
			return
		}
		if failure := os.Remove(path); failure != nil { // a part of a file must never be published
			err = fmt.Errorf("%v, and then %v", err, failure)
		}
	}()
	var end int64
	write := func(content []byte, at int64) error {
		if content = content[:max(min(int64(len(content)), in.Size-at), 0)]; len(content) == 0 {
			return nil
		}
		n, err := f.WriteAt(content, at)
		end = max(end, at+int64(n))
		w.progress.Done.Add(int64(n))
		return cmp.Or(err, ctx.Err())
	}
	if err := write(in.Inline, in.InlineOff); err != nil {
		return err
	}
	for _, e := range in.extents {
		content, err := w.content(ctx, e)
		if err == nil {
			err = write(content, e.Off)
		}
		if err != nil {
			return err
		}
	}
	if end < in.Size {
		err = f.Truncate(in.Size)
	}
	return cmp.Or(err, f.Sync())
}

func (w *writer) content(ctx context.Context, e file.Extent) ([]byte, error) {
	if len(e.Inline) > 0 {
		return e.Inline, nil
	}
	block, err := w.blocks.Read(ctx, e.Block)
	if err != nil {
		return nil, err
	}
	if e.BlockOff < 0 || e.Len < 0 || e.BlockOff+e.Len > int64(len(block)) {
		return nil, w.inconsistent("an extent lies outside block %s", e.Block)
	}
	return block[e.BlockOff : e.BlockOff+e.Len], nil
}

// setAttributes sets the owner first, since that clears set-id bits and capabilities. What this user or the filesystem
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
	if in.ImageUid != 0 || in.ImageGid != 0 {
		w.lose(in, "the owners that files have inside images")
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
