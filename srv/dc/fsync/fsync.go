// Package fsync makes changes of a node's local files durable.
package fsync

import (
	"errors"
	"os"
	"path/filepath"
)

// WriteFile replaces path with data, readable by its owner only. After a crash the file has the old content or the new,
// and once WriteFile has returned, the new. It writes path.tmp first, so two calls for one path must not overlap.
func WriteFile(path string, data []byte) error {
	tmp := path + ".tmp"
	f, err := os.OpenFile(tmp, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := os.Rename(tmp, path); err != nil {
		return err
	}
	return Path(filepath.Dir(path))
}

// Path makes a file's content durable, or the creations, renames and removals in a directory.
func Path(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
