package shim

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// This file fills empty volumes from the image (docs/design/volumes.md#the-content-of-an-image).

const (
	partialPrefix = ".image-copy."   // begins the names of copies that are being made, or were abandoned
	doomedSuffix  = ".old"           // ends the names of those that are being removed
	completeCopy  = ".image-content" // a whole copy, whose entries are being moved up

	// seedTries bounds how often a step starts over because another task has interfered. That does not grow with their
	// number: they can remove this task's copy once, and completeCopy once.
	seedTries = 5
)

// prepareImage runs in the finished sandbox of an image, before its runtime.
func (s *shim) prepareImage() error {
	for i, v := range s.Volumes {
		if v.Seed == "" {
			continue
		}
		if err := s.seedVolume(v, s.command.imageRoot()+v.Seed, VolumePath(i)); err != nil {
			return fmt.Errorf("volume %s: copy the image's content: %v", v.Target, err)
		}
	}
	if err := s.command.prepareRoot(); err != nil || s.Docker == nil {
		return err
	}
	return s.prepareDocker()
}

// prepareRoot changes the directories of an image that will get mounts, or stand in for them.
func (in *instance) prepareRoot() error {
	for _, dir := range in.ImageDirs {
		if err := errors.Join(os.MkdirAll(in.imageRoot()+dir, 0o755), in.give(in.imageRoot()+dir)); err != nil {
			return fmt.Errorf("the image's volume %s: %v", dir, err)
		}
	}
	b := &builder{}
	if in.Docker != nil {
		for _, m := range in.Docker.MountPoints {
			dir := in.imageRoot() + m.Dir
			b.do(fmt.Sprintf("chmod %o", m.Mode), m.Dir, func() error { return unix.Chmod(dir, m.Mode) })
		}
	}
	return b.err
}

func (b *Brief) seedVolume(v Volume, from, to string) error {
	volume, err := os.OpenRoot(to)
	if err != nil {
		return err
	}
	defer volume.Close()
	source, err := os.Stat(from)
	if err != nil {
		return err
	}
	top, err := volume.Stat(".")
	if err != nil || !dc.InImageRange(b.RootID, statOf(top).Uid) { // another user's directory stays as it is
		return err
	}
	s := &seeder{from: os.DirFS(from), volume: volume, uid: int(statOf(source).Uid), gid: int(statOf(source).Gid)}
	if b.UID != 0 { // it could not take the directory for itself
		s.uid, s.gid = int(b.HostID(b.UID)), int(b.HostID(b.GID))
	}
	if v.OnDisk == "" && !v.Disk {
		// In /dc the modes bind the task's owner, who must be able to move and remove directories.
		s.dirBits = 0o700
	}
	switch s.mode = source.Mode(); {
	case v.OnDisk != "" || v.Disk || v.Private:
	case top.Mode().Perm() == 0o755: // as it was created; other users of /dc get no right to write
		s.mode &^= 0o022 | fs.ModeSticky
	default:
		s.mode = top.Mode()
	}
	return s.fill()
}

func statOf(info fs.FileInfo) *syscall.Stat_t { return info.Sys().(*syscall.Stat_t) }

// A seeder fills one volume. Others may do so at the same time, and any may be killed.
type seeder struct {
	from     fs.FS
	volume   *os.Root
	uid, gid int // of the volume's directory
	mode     fs.FileMode
	dirBits  fs.FileMode // are added to the mode of each directory
}

func isPartial(name string) bool { return strings.HasPrefix(name, partialPrefix) }

func (s *seeder) fill() error { return despiteOthers(s.seed) }

// despiteOthers starts a step over when another task has interfered.
func despiteOthers(step func() error) (err error) {
	for range seedTries {
		err = step()
		if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrExist) && !errors.Is(err, unix.ESTALE) {
			break
		}
	}
	return err
}

// seed does nothing to a volume that has files of its own.
func (s *seeder) seed() error {
	content, err := fs.ReadDir(s.from, ".")
	if err != nil {
		return err
	}
	if empty, err := s.isEmpty(); err != nil {
		return err
	} else if !empty {
		return s.finishIfCommitted()
	}
	if len(content) == 0 {
		return errors.Join(s.removePartial(), s.setOwner())
	}
	partial := partialPrefix + rand.Text()
	if err := s.volume.Mkdir(partial, 0o700); err != nil {
		return err
	}
	// Whoever commits from now on removes this copy. One who did before has left completeCopy, or else its entries,
	// which a listing can miss only while they are being moved.
	empty := false
	if _, err = s.volume.Lstat(completeCopy); errors.Is(err, fs.ErrNotExist) {
		empty, err = s.isEmpty()
	}
	if empty {
		err = s.commit(partial)
	}
	if !empty || err != nil {
		_ = s.volume.RemoveAll(partial) // or the next task does
	}
	if err != nil {
		return err
	}
	return s.finishIfCommitted()
}

// finishIfCommitted is for a volume that has been seen not to be empty. Only then does the absence of completeCopy mean
// that the volume is whole.
func (s *seeder) finishIfCommitted() error {
	if _, err := s.volume.Lstat(completeCopy); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return s.finish()
}

// isEmpty tells whether the volume has nothing but partial copies. It does not read all of a large directory.
func (s *seeder) isEmpty() (bool, error) {
	dir, err := s.volume.Open(".")
	if err != nil {
		return false, err
	}
	defer dir.Close()
	for {
		names, err := dir.Readdirnames(64)
		if err == io.EOF {
			return true, nil
		} else if err != nil || slices.ContainsFunc(names, func(name string) bool { return !isPartial(name) }) {
			return false, err
		}
	}
}

// commit copies the image's content into partial, makes it durable, and names it completeCopy.
func (s *seeder) commit(partial string) error {
	if err := s.copyDir(".", partial); err != nil {
		return err
	}
	top, err := s.volume.Open(".")
	if err != nil {
		return err
	}
	defer top.Close()
	if err := errors.Join(unix.Syncfs(int(top.Fd())), top.Sync()); err != nil {
		return err
	}
	return unix.Renameat2(int(top.Fd()), partial, int(top.Fd()), completeCopy, unix.RENAME_NOREPLACE)
}

func (s *seeder) copyDir(from, to string) error {
	entries, err := fs.ReadDir(s.from, from)
	for _, e := range entries {
		if err == nil {
			err = s.copyEntry(path.Join(from, e.Name()), path.Join(to, e.Name()))
		}
	}
	return err
}

func (s *seeder) copyEntry(from, to string) error {
	info, err := fs.Lstat(s.from, from)
	if err != nil {
		return err
	}
	mode := info.Mode()
	switch mode.Type() {
	case fs.ModeSymlink:
		var target string
		if target, err = fs.ReadLink(s.from, from); err == nil {
			err = s.volume.Symlink(target, to)
		}
	case fs.ModeDir:
		mode |= s.dirBits
		if err = s.volume.Mkdir(to, 0o700); err == nil {
			err = s.copyDir(from, to)
		}
	case fs.ModeNamedPipe:
		err = s.makePipe(to)
	default: // an unpacked image has no other special files
		err = s.copyFile(from, to)
	}
	if err == nil {
		err = s.volume.Lchown(to, int(statOf(info).Uid), int(statOf(info).Gid))
	}
	if err != nil || mode.Type() == fs.ModeSymlink {
		return err
	}
	return errors.Join(s.volume.Chmod(to, mode), s.volume.Chtimes(to, info.ModTime(), info.ModTime()))
}

func (s *seeder) makePipe(name string) error {
	dir, err := s.volume.OpenFile(path.Dir(name), unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	return unix.Mkfifoat(int(dir.Fd()), path.Base(name), 0o600)
}

func (s *seeder) copyFile(from, to string) error {
	source, err := s.from.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	f, err := s.volume.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, source)
	return errors.Join(err, f.Close())
}

// finish moves the entries of completeCopy up, and removes it last. No task starts while it exists.
func (s *seeder) finish() error {
	if err := s.removePartial(); err != nil {
		return err
	}
	top, err := s.volume.Open(".")
	if err != nil {
		return err
	}
	defer top.Close()
	complete, err := s.volume.Open(completeCopy)
	if err != nil {
		return err
	}
	defer complete.Close()
	names, err := complete.Readdirnames(0)
	if err != nil {
		return err
	}
	for _, name := range names {
		err := unix.Renameat2(int(complete.Fd()), name, int(top.Fd()), name, unix.RENAME_NOREPLACE)
		if err == unix.EEXIST { // somebody has put a file of that name there, or another task has moved this one
			err = s.volume.RemoveAll(path.Join(completeCopy, name))
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if err := s.setOwner(); err != nil {
		return err
	}
	return s.volume.Remove(completeCopy)
}

// removePartial renames each partial copy before it removes it, so that its maker can neither go on nor commit it. All
// tasks choose the same new name, and so help each other.
func (s *seeder) removePartial() error {
	entries, err := fs.ReadDir(s.volume.FS(), ".")
	if err != nil {
		return err
	}
	for _, e := range entries {
		if !isPartial(e.Name()) {
			continue
		}
		name := strings.TrimSuffix(e.Name(), doomedSuffix)
		err := despiteOthers(func() error {
			if err := s.volume.Rename(name, name+doomedSuffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			return s.volume.RemoveAll(name + doomedSuffix)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *seeder) setOwner() error {
	return errors.Join(s.volume.Chown(".", s.uid, s.gid), s.volume.Chmod(".", s.mode|s.dirBits))
}
