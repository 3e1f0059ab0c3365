package tools

import (
	"archive/tar"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// Unpack writes an archive to To. The archive is not trusted: it can change only the one file or directory that From
// and To name, and makes no devices or set-id programs. Each file is replaced whole, or not at all, unless it is
// a mount point.
func (c Copy) Unpack(archive io.Reader) error {
	u := &unpacker{Copy: c, archive: tar.NewReader(archive)}
	first, err := u.archive.Next()
	if err == io.EOF {
		return errors.New("the archive is empty")
	} else if err != nil {
		return err
	}
	isDir := first.Typeflag == tar.TypeDir || c.name() == "."
	target, err := c.target(isDir)
	if err != nil {
		return err
	}
	if isDir {
		return u.unpackDir(target, first)
	}
	if first.Typeflag == tar.TypeLink {
		return errors.New("the archive begins with a hard link")
	}
	dir, name := filepath.Split(target)
	if u.root, err = os.OpenRoot(cmp.Or(dir, ".")); err != nil {
		return err
	}
	defer u.root.Close()
	return u.replace(name, first)
}

// target returns the path that the copy of From gets.
func (c Copy) target(isDir bool) (string, error) {
	info, err := os.Stat(c.To)
	mustBeDir := c.From == Stream || !isDir && (strings.HasSuffix(c.To, "/") || strings.HasSuffix(c.To, "/."))
	switch {
	case errors.Is(err, fs.ErrNotExist) && !mustBeDir:
		return strings.TrimSuffix(c.To, "/."), nil
	case err != nil:
		return "", err
	case info.IsDir():
		return c.To + "/" + c.name(), nil
	case isDir:
		return "", fmt.Errorf("cannot copy a directory to the file %s", c.To)
	case isSpecial(info):
		return "", fmt.Errorf("%s is neither a directory nor a regular file", c.To)
	}
	return filepath.EvalSymlinks(c.To)
}

type unpacker struct {
	Copy
	archive *tar.Reader
	root    *os.Root
	newDirs []*tar.Header // with their names in root; they get their modes and times last
}

// unpackDir leaves the owners and modes of the directories that exist.
func (u *unpacker) unpackDir(dir string, h *tar.Header) error {
	err := os.Mkdir(dir, 0o700)
	if err == nil {
		u.noteDir(".", *h)
	} else if err := checkDir(os.Lstat, dir, err); err != nil {
		return err
	}
	seen, err := os.Lstat(dir)
	if err != nil {
		return err
	}
	if u.root, err = openDir(anywhere{}, dir, seen); err != nil {
		return err
	}
	defer u.root.Close()
	for ; err == nil; h, err = u.archive.Next() {
		if err := u.add(h); err != nil {
			return err
		}
	}
	if err != io.EOF {
		return err
	}
	for _, h := range slices.Backward(u.newDirs) {
		if err := u.setAttributes(h.Name, h); err != nil {
			return err
		}
	}
	return nil
}

func (u *unpacker) noteDir(name string, h tar.Header) {
	h.Name = name
	u.newDirs = append(u.newDirs, &h)
}

// checkDir excuses the error of mkdir if the directory exists.
func checkDir(lstat func(string) (fs.FileInfo, error), name string, mkdir error) error {
	switch info, err := lstat(name); {
	case err != nil:
		return mkdir
	case !info.IsDir():
		return fmt.Errorf("cannot replace the file %q with a directory", name)
	}
	return nil
}

// inRoot returns the name of an entry relative to the top directory.
func (u *unpacker) inRoot(entry string) (string, error) {
	name, err := filepath.Rel(u.name(), entry)
	if err != nil || !filepath.IsLocal(name) {
		return "", fmt.Errorf("the archive has %q, which is outside of what is copied", entry)
	}
	return name, nil
}

func (u *unpacker) add(h *tar.Header) error {
	if h.Typeflag == tar.TypeXGlobalHeader { // as from git archive
		return nil
	}
	name, err := u.inRoot(h.Name)
	if err == nil && u.From == Stream { // other programs' archives need not list directories
		err = u.root.MkdirAll(path.Dir(name), 0o755)
	}
	if err != nil {
		return err
	}
	if h.Typeflag != tar.TypeDir {
		return u.replace(name, h)
	}
	if err := u.root.Mkdir(name, 0o700); err != nil {
		return checkDir(u.root.Lstat, name, err)
	}
	u.noteDir(name, *h)
	return nil
}

func (u *unpacker) replace(name string, h *tar.Header) error {
	if info, err := u.root.Lstat(name); err == nil && info.IsDir() {
		return fmt.Errorf("cannot replace the directory %q with a file", name)
	}
	temporary := path.Join(path.Dir(name), ".dc-cp-"+rand.Text())
	defer u.root.Remove(temporary)
	err := u.create(temporary, h)
	if err == nil {
		err = u.install(temporary, name, h)
	} else if errors.Is(err, syscall.EROFS) && u.canOverwrite(name, h) { // a mount in a read-only directory
		err = u.overwrite(name, u.archive)
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok { // without the temporary name
		err = errno
	}
	if err != nil {
		return fmt.Errorf("write %q: %w", path.Join(u.root.Name(), name), err)
	}
	return nil
}

// install gives a complete file its name.
func (u *unpacker) install(temporary, name string, h *tar.Header) error {
	if err := u.setAttributes(temporary, h); err != nil {
		return err
	}
	if err := u.root.Rename(temporary, name); !errors.Is(err, syscall.EBUSY) || !u.canOverwrite(name, h) {
		return err
	}
	content, err := u.root.Open(temporary)
	if err != nil {
		return err
	}
	defer content.Close()
	return u.overwrite(name, content)
}

func (u *unpacker) canOverwrite(name string, h *tar.Header) bool {
	info, err := u.root.Lstat(name)
	return err == nil && info.Mode().IsRegular() && (h.Typeflag == tar.TypeReg || h.Typeflag == tar.TypeGNUSparse)
}

// overwrite is for a file that is a mount point, which no rename can replace. It keeps its owner and mode.
func (u *unpacker) overwrite(name string, content io.Reader) error {
	f, err := u.root.OpenFile(name, os.O_WRONLY|os.O_TRUNC, 0)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	return errors.Join(err, f.Close())
}

func (u *unpacker) create(name string, h *tar.Header) error {
	switch h.Typeflag {
	case tar.TypeSymlink:
		return u.root.Symlink(h.Linkname, name)
	case tar.TypeLink:
		other, err := u.inRoot(h.Linkname)
		if err != nil {
			return err
		}
		return u.root.Link(other, name)
	case tar.TypeReg, tar.TypeGNUSparse:
		f, err := u.root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		_, err = io.Copy(f, u.archive)
		return errors.Join(err, f.Close())
	}
	return errors.New("it is not a file, a directory or a link")
}

func (u *unpacker) setAttributes(name string, h *tar.Header) error {
	if u.Owners {
		if err := u.root.Lchown(name, h.Uid, h.Gid); err != nil {
			return err
		}
	}
	if h.Typeflag == tar.TypeSymlink || h.Typeflag == tar.TypeLink {
		return nil
	}
	mode := h.FileInfo().Mode() & (fs.ModePerm | fs.ModeSticky)
	return errors.Join(u.root.Chtimes(name, h.ModTime, h.ModTime), u.root.Chmod(name, mode))
}
