package s3state

import (
	"errors"
	"io/fs"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/keydir"
)

// SealFile is the file below the mount that encrypts and decrypts with the cluster's key of secrets.
const SealFile = keydir.SealFile

var (
	// ErrCannotSeal says that the cluster cannot encrypt secrets until its upgrade is finalized.
	ErrCannotSeal = keydir.ErrCannotSeal
	// ErrLost says that a secret was encrypted with a key that the cluster no longer has.
	ErrLost = keydir.ErrLost
)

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
