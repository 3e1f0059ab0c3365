// Package keydir keeps the keys of root's services, such as the S3 endpoint, in a directory of /dc/data that
// nobody else can read. It works on a mount of /dc.
package keydir

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// Paths below the mount.
const (
	// Ingress is the directory of the ingress. It is closed to workers.
	Ingress = "data/.dc-ingress"
	// SSH is the directory of the SSH gateway. It is closed to workers too.
	SSH = "data/.dc-ssh"
	// SealFile encrypts and decrypts with the cluster's key of secrets.
	SealFile = "auth/seal"
)

var (
	// ErrCannotSeal says that the cluster cannot encrypt secrets until its upgrade is finalized.
	ErrCannotSeal = errors.New("the cluster cannot encrypt secrets until `dcctl upgrade finalize`")
	// ErrLost says that a secret was encrypted with a key that the cluster no longer has.
	ErrLost = errors.New("its secret is lost, because the cluster was restored from a backup without --encrypt-to")
)

// A Dir is such a directory, by its path below a mount.
type Dir struct{ Mount, Name string }

// Path gives the path of a file in the directory.
func (d Dir) Path(names ...string) string {
	return filepath.Join(d.Mount, d.Name, filepath.Join(names...))
}

// Create makes the directory and those below it, if they are missing.
func (d Dir) Create(below ...string) error {
	if err := os.Mkdir(d.Path(), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if err := d.CheckOwner(); err != nil {
		return err
	}
	for _, name := range below {
		if err := os.MkdirAll(d.Path(name), 0o700); err != nil {
			return err
		}
	}
	return nil
}

// CheckOwner refuses a directory that others can read or have made: everybody may create names in /dc/data.
func (d Dir) CheckOwner() error {
	mode, err := OwnDirectory(d.Path())
	if err == nil && mode&0o077 != 0 {
		err = fmt.Errorf("%s holds secret keys, and must have mode 0700", d.Path())
	}
	return err
}

// OwnDirectory returns the mode of a directory, which must be the caller's.
func OwnDirectory(path string) (fs.FileMode, error) {
	info, err := os.Lstat(path)
	if err != nil {
		return 0, err
	}
	if !info.IsDir() || int(info.Sys().(*syscall.Stat_t).Uid) != os.Geteuid() {
		return 0, fmt.Errorf("%s must be a directory that belongs to uid %d; move it away", path, os.Geteuid())
	}
	return info.Mode(), nil
}

// Read reads a file of the directory.
func (d Dir) Read(names ...string) ([]byte, error) {
	if err := d.CheckOwner(); err != nil {
		return nil, err
	}
	return os.ReadFile(d.Path(names...))
}

// Write stores a whole file durably. publish is os.Link, or os.Rename to replace a file.
func (d Dir) Write(path string, content []byte, mode fs.FileMode, publish func(from, to string) error) error {
	f, err := os.CreateTemp(d.Path(), "new")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	_, err = f.Write(content)
	if err := cmp.Or(err, f.Chmod(mode), f.Sync()); err != nil {
		return err
	}
	return cmp.Or(publish(f.Name(), path), f.Sync())
}

// Seal encrypts a value, so that neither disks nor backups have it.
func (d Dir) Seal(value []byte) ([]byte, error) {
	sealed, err := d.call("seal", value)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, errors.ErrUnsupported) {
		return nil, ErrCannotSeal
	}
	return sealed, err
}

// Unseal decrypts what Seal has returned.
func (d Dir) Unseal(sealed []byte) ([]byte, error) {
	value, err := d.call("unseal", sealed)
	if e, ok := errors.AsType[*fs.PathError](err); ok && e.Op == "read" && e.Err == syscall.ENOENT {
		return nil, ErrLost
	} else if errors.Is(err, fs.ErrNotExist) { // it must not be taken for a missing key
		return nil, fmt.Errorf("cannot decrypt: %v", err)
	}
	return value, err
}

func (d Dir) call(verb string, value []byte) ([]byte, error) {
	path := filepath.Join(d.Mount, SealFile)
	fd, err := syscall.Open(path, syscall.O_RDWR|syscall.O_CLOEXEC, 0) // os.OpenFile would poll the file
	for err == syscall.EINTR {
		fd, err = syscall.Open(path, syscall.O_RDWR|syscall.O_CLOEXEC, 0)
	}
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	f := os.NewFile(uintptr(fd), path)
	defer f.Close()
	if _, err := fmt.Fprintln(f, verb, base64.StdEncoding.EncodeToString(value)); err != nil {
		return nil, err
	}
	return io.ReadAll(base64.NewDecoder(base64.StdEncoding, f))
}
