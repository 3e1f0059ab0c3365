package store

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
)

const (
	lockName      = "lock"
	partialPrefix = ".partial-" // of a file that Put has not renamed yet
)

// A Dir is a store in a directory, given by its absolute path. Only the owner can read what it creates.
type Dir string

var _ Store = Dir("")

func openDir(path string) (Store, error) {
	abs, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	if info, err := os.Stat(abs); err == nil && !info.IsDir() {
		return nil, dc.Errorf(dc.NotDir, "", abs, "is a file, but backups are kept in a directory")
	}
	return Dir(abs), nil
}

func (d Dir) String() string { return string(d) }

func (d Dir) path(name string) string { return filepath.Join(string(d), name) }

// Put implements [Store].
func (d Dir) Put(ctx context.Context, name string, data []byte) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return explainWrite(d.path(name), d.replace(name, data))
}

// explainWrite gives the error of a full disk its kind.
func explainWrite(path string, err error) error {
	if errno, _ := errors.AsType[unix.Errno](err); errno == unix.ENOSPC || errno == unix.EDQUOT {
		return dc.Errorf(dc.NoSpace, "write", path,
			"%w; free some space, as `dcctl backup prune` does, and run the command again", errno)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// replace, like Remove, follows no link out of the directory, to which other users may be able to write.
func (d Dir) replace(name string, data []byte) error {
	if err := makeDirs(string(d)); err != nil {
		return err
	}
	root, err := os.OpenRoot(string(d))
	if err != nil {
		return err
	}
	defer root.Close()
	if err := d.makeDirsIn(root, filepath.Dir(name)); err != nil {
		return err
	}
	partial := partialPrefix + rand.Text()
	f, err := root.OpenFile(partial, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if _, err = f.Write(data); err == nil {
		err = f.Sync()
	}
	if closeErr := f.Close(); err == nil {
		err = closeErr
	}
	if err == nil {
		err = root.Rename(partial, name)
	}
	if err != nil {
		_ = root.Remove(partial) // or else the next Lock removes it
		return err
	}
	return syncDir(d.path(filepath.Dir(name)))
}

// makeDirsIn is makeDirs below the directory.
func (d Dir) makeDirsIn(root *os.Root, name string) error {
	if _, err := root.Stat(name); name == "." || !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := d.makeDirsIn(root, filepath.Dir(name)); err != nil {
		return err
	}
	if err := root.Mkdir(name, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return syncDir(d.path(filepath.Dir(name)))
}

// makeDirs creates a directory and its parents durably.
func makeDirs(path string) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeDirs(filepath.Dir(path)); err != nil {
		return err
	}
	if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return syncDir(filepath.Dir(path))
}

func syncDir(path string) error {
	if err := fsync.Path(path); !errors.Is(err, unix.EINVAL) { // which some network filesystems answer for a directory
		return err
	}
	return nil
}

// ReadAt implements [Store].
func (d Dir) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	f, err := os.OpenFile(d.path(name), os.O_RDONLY|unix.O_NONBLOCK, 0) // a FIFO would wait for a writer
	if errors.Is(err, fs.ErrNotExist) {
		return 0, dc.Errorf(dc.NotFound, "", d.path(name), "is missing")
	} else if err != nil {
		return 0, err
	}
	defer f.Close()
	n, err := f.ReadAt(p, offset)
	if err == io.EOF {
		return n, nil
	} else if errors.Is(err, unix.EIO) { // a bad sector, or a filesystem's own checksum
		return n, dc.Errorf(dc.Corrupt, "", d.path(name), "is damaged or its disk has failed: %w", unix.EIO)
	}
	return n, err
}

// List implements [Store].
func (d Dir) List(ctx context.Context, fn func(name string, sizeBytes int64) error) error {
	return fs.WalkDir(os.DirFS(string(d)), ".", func(name string, e fs.DirEntry, err error) error {
		var info fs.FileInfo
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
		case name == "lost+found" && e.IsDir():
			return fs.SkipDir
		case e.IsDir() || name == lockName || strings.HasPrefix(name, partialPrefix):
			return nil
		default:
			info, err = e.Info()
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		} else if err != nil {
			return dc.Errorf(dc.Internal, "list", string(d), "%w", err)
		}
		return fn(name, info.Size())
	})
}

// Remove implements [Store].
func (d Dir) Remove(ctx context.Context, names ...string) error {
	root, err := os.OpenRoot(string(d))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer root.Close()
	changed := map[string]bool{}
	for _, name := range names {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := root.Remove(name); err == nil {
			changed[filepath.Dir(d.path(name))] = true
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	for dir := range changed {
		if err := syncDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// Lock implements [Store] with flock(2). It creates the directory, and removes the files that a killed Put has left.
func (d Dir) Lock(context.Context) (Lock, error) {
	if err := makeDirs(string(d)); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(d.path(lockName), os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, dc.Errorf(dc.Busy, "", string(d), "is in use by another backup or prune")
		}
		return nil, dc.Errorf(dc.Unsupported, "lock", f.Name(), "%w; the filesystem must support flock(2)", err)
	}
	entries, _ := os.ReadDir(string(d)) // leftovers only waste space
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), partialPrefix) {
			_ = os.Remove(d.path(e.Name()))
		}
	}
	return fileLock{f}, nil
}

type fileLock struct{ f *os.File }

// Check fails if someone has removed the file, because the next writer would then lock a new one.
func (l fileLock) Check(context.Context) error {
	held, err := l.f.Stat()
	if err != nil {
		return err
	}
	if now, err := os.Stat(l.f.Name()); err != nil || !os.SameFile(held, now) {
		return dc.Errorf(dc.Stale, "", l.f.Name(), "was removed while this command held it; run the command again")
	}
	return nil
}

func (l fileLock) Unlock() { l.f.Close() }
