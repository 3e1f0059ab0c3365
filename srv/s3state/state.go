package s3state

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// Paths below the mount.
const (
	Buckets = "data/s3"
	// PublicAuthority is the copy of the authority's certificate that all users can read.
	PublicAuthority = "data/s3/.ca.pem"
	// Dir holds the state. It is closed to workers.
	Dir = "data/.dc-s3"
)

// Directories of the state.
const (
	Locks   = "locks"
	Uploads = "uploads"
	keysDir = "keys"
)

// A State is the endpoint's files as one mount shows them.
type State struct{ Mount string }

// Path gives the path of a file of the state.
func (s State) Path(names ...string) string {
	return filepath.Join(s.Mount, Dir, filepath.Join(names...))
}

// Create makes the directories that are missing.
func (s State) Create() error {
	if err := os.Mkdir(s.Path(), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if err := s.checkOwner(); err != nil {
		return err
	}
	for _, name := range []string{keysDir, Locks, Uploads} {
		if err := os.MkdirAll(s.Path(name), 0o700); err != nil {
			return err
		}
	}
	buckets := filepath.Join(s.Mount, Buckets)
	err := os.Mkdir(buckets, 0o755)
	if errors.Is(err, fs.ErrExist) {
		_, err = ownDirectory(buckets) // its owner could replace any bucket, and the certificate
	} else if err == nil {
		err = os.Chmod(buckets, 0o777|fs.ModeSticky)
	}
	return err
}

// checkOwner refuses a state that others can read or have made: everybody may create names in /dc/data.
func (s State) checkOwner() error {
	mode, err := ownDirectory(s.Path())
	if err == nil && mode&0o077 != 0 {
		err = fmt.Errorf("%s holds secret keys, and must have mode 0700", s.Path())
	}
	return err
}

func ownDirectory(path string) (fs.FileMode, error) {
	info, err := os.Lstat(path)
	if err != nil {
		return 0, err
	}
	if !info.IsDir() || int(info.Sys().(*syscall.Stat_t).Uid) != os.Geteuid() {
		return 0, fmt.Errorf("%s must be a directory that belongs to uid %d; move it away", path, os.Geteuid())
	}
	return info.Mode(), nil
}

func (s State) read(names ...string) ([]byte, error) {
	if err := s.checkOwner(); err != nil {
		return nil, err
	}
	return os.ReadFile(s.Path(names...))
}

// write stores a whole file durably. publish is os.Link, or os.Rename to replace a file.
func (s State) write(path string, content []byte, mode fs.FileMode, publish func(from, to string) error) error {
	f, err := os.CreateTemp(s.Path(), "new")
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
