package extract

import (
	"errors"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"

	"missingos/storage/machine/data"
)

// markDisk makes a restored file the image of a disk if it was one. Nobody else can have opened it yet, because it is
// still in the private staging directory.
func (w *writer) markDisk(in *inode, path string) error {
	was := data.DiskOfCopy(in.DataInode)
	if was == nil {
		return nil
	}
	line := "restore-disk " + url.PathEscape(filepath.Base(path))
	if was.New {
		line += " new"
	}
	if was.Untrusted {
		line += " untrusted"
	}
	err := writeControl(filepath.Dir(path), line)
	if errors.Is(err, fs.ErrNotExist) || refused(err) {
		w.lose(in, "the mark of a disk's image, which only an administrator can set, in /dc/data of a full member")
		return nil
	}
	return w.withoutAttribute(in, err)
}

// markMissingDisks puts a note in the place of each image that was left out. In an empty directory, a job would format
// a new disk.
func (w *writer) markMissingDisks() error {
	const text = "dcctl backup restore has left out the image of this disk. Restore it from another backup or with " +
		"--salvage,\nor remove this file to start with an empty disk.\n"
	for _, name := range w.images {
		path := w.staging.path(name)
		if _, err := os.Lstat(path); err == nil || w.failures.covers(filepath.Dir(name)) {
			continue
		}
		f, err := os.OpenFile(path+".missing", os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
		if err == nil {
			_, err = f.WriteString(text)
			err = errors.Join(err, f.Close())
		}
		if err != nil && !concernsOneFile(err) {
			return err
		}
	}
	return nil
}
