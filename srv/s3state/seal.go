package s3state

import (
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// SealFile is the file below the mount that encrypts and decrypts with the cluster's key of secrets.
const SealFile = "auth/seal"

var (
	// ErrCannotSeal says that the cluster cannot encrypt secrets until its upgrade is finalized.
	ErrCannotSeal = errors.New("the cluster cannot encrypt secrets until `dcctl upgrade finalize`")
	// ErrLost says that a secret was encrypted with a key that the cluster no longer has.
	ErrLost = errors.New("its secret is lost, because the cluster was restored from a backup without --encrypt-to")
)

func (s State) seal(value []byte) ([]byte, error) {
	sealed, err := s.call("seal", value)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, errors.ErrUnsupported) {
		return nil, ErrCannotSeal
	}
	return sealed, err
}

func (s State) unseal(sealed []byte) ([]byte, error) {
	value, err := s.call("unseal", sealed)
	if e, ok := errors.AsType[*fs.PathError](err); ok && e.Op == "read" && e.Err == syscall.ENOENT {
		return nil, ErrLost
	} else if errors.Is(err, fs.ErrNotExist) { // it must not be taken for a missing key
		return nil, fmt.Errorf("cannot decrypt: %v", err)
	}
	return value, err
}

func (s State) call(verb string, value []byte) ([]byte, error) {
	path := filepath.Join(s.Mount, SealFile)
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

// SealAll encrypts the secrets that are stored in the clear. An endpoint of release 0.12 cannot read the result.
func (s State) SealAll() error {
	if err := s.sealAuthority(); err != nil {
		return err
	}
	keys, err := s.Keys()
	if err != nil {
		return err
	}
	for _, k := range keys {
		if k.Secret != "" {
			if err := s.storeKey(k, true, replace); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
	return nil
}

// replace is a rename that fails if there is nothing to replace, so that it does not bring back a revoked key.
func replace(from, to string) error {
	return unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_EXCHANGE)
}
