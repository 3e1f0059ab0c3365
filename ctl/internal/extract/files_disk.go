package extract

import (
	"errors"
	"io/fs"
	"net/url"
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
