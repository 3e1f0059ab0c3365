package tools

import (
	"archive/tar"
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"
)

// A Copy is one call of `cp`, with the rules of docker-cp(1). One side packs a tar archive, and the other unpacks it.
type Copy struct {
	From, To   string
	FollowLink bool // copy what From points to
	Owners     bool // keep uids and gids
}

// Stream as From or To stands for the archive itself.
const Stream = "-"

// PackCommand runs [Copy.Pack] in a task.
func (c Copy) PackCommand() []string { return c.commandLine("pack") }

// UnpackCommand runs [Copy.Unpack] in a task.
func (c Copy) UnpackCommand() []string { return c.commandLine("unpack") }

func (c Copy) commandLine(tool string) []string {
	text, _ := json.Marshal(c) // it has only text
	return commandLine(tool, string(text))
}

func copyInTask(tool string, args []string) error {
	var c Copy
	if err := errors.Join(json.Unmarshal([]byte(strings.Join(args, "")), &c), os.Chdir("/")); err != nil {
		return err
	}
	if tool == "pack" {
		return c.Pack(os.Stdout, os.Stderr)
	}
	return c.Unpack(os.Stdin)
}

// name is that of the archive's top entry. It is "." if the content of a directory is copied, and not the directory.
func (c Copy) name() string {
	if name := path.Base(c.From); c.From != Stream && name != "/" && name != ".." {
		return name
	}
	return "."
}

// Pack writes From as an archive. It leaves out sockets, pipes and devices, with a line in warnings for each.
func (c Copy) Pack(archive, warnings io.Writer) error {
	stat := os.Lstat
	if c.FollowLink {
		stat = os.Stat
	}
	info, err := stat(c.From)
	if err != nil {
		return err
	}
	if isSpecial(info) {
		return fmt.Errorf("%s is not a file, a directory or a symbolic link", c.From)
	}
	buffer := bufio.NewWriterSize(archive, 32<<10)
	p := packer{tar.NewWriter(buffer), warnings}
	if err := p.add(anywhere{}, c.From, c.name(), info); err != nil {
		return err
	}
	return errors.Join(p.archive.Close(), buffer.Flush())
}

func isSpecial(info fs.FileInfo) bool { return info.Mode().Type()&^(fs.ModeDir|fs.ModeSymlink) != 0 }

type packer struct {
	archive  *tar.Writer
	warnings io.Writer
}

// A parent is the directory in which a file is looked up. Its owner may put a link in the file's place at any time.
type parent interface {
	Open(name string) (*os.File, error)
	OpenRoot(name string) (*os.Root, error)
	Readlink(name string) (string, error)
}

// anywhere is the parent of the path that the user has given.
type anywhere struct{}

func (anywhere) Open(name string) (*os.File, error)     { return os.Open(name) }
func (anywhere) OpenRoot(name string) (*os.Root, error) { return os.OpenRoot(name) }
func (anywhere) Readlink(name string) (string, error)   { return os.Readlink(name) }

// openDir fails unless it opens the directory that seen describes.
func openDir(in parent, name string, seen fs.FileInfo) (*os.Root, error) {
	dir, err := in.OpenRoot(name)
	if err != nil {
		return nil, err
	}
	if now, err := dir.Stat("."); err != nil || !os.SameFile(now, seen) {
		return nil, errors.Join(cmp.Or(err, errReplaced(name)), dir.Close())
	}
	return dir, nil
}

func errReplaced(name string) error { return fmt.Errorf("%s was replaced while it was copied", name) }

func (p packer) add(in parent, file, name string, info fs.FileInfo) (err error) {
	st := info.Sys().(*syscall.Stat_t)
	h := &tar.Header{
		Name: name, Mode: int64(st.Mode & 0o7777), Uid: int(st.Uid), Gid: int(st.Gid), ModTime: info.ModTime(),
		Format: tar.FormatGNU, // its names need not be UTF-8
	}
	switch {
	case isSpecial(info):
		fmt.Fprintf(p.warnings, "%q is a socket, a pipe or a device, and was left out\n", name)
		return nil
	case info.IsDir():
		h.Typeflag, h.Name = tar.TypeDir, name+"/"
		return p.addDir(in, file, h, info)
	case info.Mode().IsRegular():
		h.Typeflag = tar.TypeReg
		return p.addFile(in, file, h, info)
	}
	h.Typeflag = tar.TypeSymlink
	if h.Linkname, err = in.Readlink(file); err != nil {
		return err
	}
	return p.archive.WriteHeader(h)
}

func (p packer) addDir(in parent, name string, h *tar.Header, seen fs.FileInfo) error {
	dir, err := openDir(in, name, seen)
	if err != nil {
		return err
	}
	defer dir.Close()
	entries, err := fs.ReadDir(dir.FS(), ".")
	if err != nil {
		return err
	}
	if err := p.archive.WriteHeader(h); err != nil {
		return err
	}
	for _, e := range entries {
		info, err := dir.Lstat(e.Name())
		if err == nil {
			err = p.add(dir, e.Name(), h.Name+e.Name(), info)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// addFile copies a file that grows, such as a log, up to the size that it has when it is opened.
func (p packer) addFile(in parent, file string, h *tar.Header, seen fs.FileInfo) error {
	f, err := in.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if in == (anywhere{}) && !os.SameFile(info, seen) {
		return errReplaced(file)
	}
	h.Size = info.Size()
	if err := p.archive.WriteHeader(h); err != nil {
		return err
	}
	if _, err = io.CopyN(p.archive, f, h.Size); err == io.EOF {
		return fmt.Errorf("%s has shrunk while it was copied", file)
	}
	return err
}
