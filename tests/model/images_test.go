package model

import (
	"errors"
	"os"
	"path"

	"golang.org/x/sys/unix"
)

// createImage makes the image of a disk, as a restore does. Listings do not show its mark. truncateImage checks that
// all its copies have it, and each write that no other file has.
func (f *fileTree) createImage(dir string) error {
	name := f.newPath(dir)
	f.model[name] = &inode{mode: 0o666}
	err := f.change(version{}, "create "+name, func(top string) error { return createFile(top+name, os.O_EXCL) })
	if err == nil {
		err = f.write(name)
	}
	if err != nil {
		return err
	}
	f.model[name].image = true
	return f.change(version{}, "mark "+name, func(top string) error {
		return control(top+dir, "restore-disk "+path.Base(name))
	})
}

// truncateImage must change nothing.
func (f *fileTree) truncateImage(name string) error {
	return f.change(version{}, "refuse to truncate "+name, func(top string) error {
		err := os.Truncate(top+name, 0)
		if err == nil {
			return errors.New("the image of a disk was truncated")
		} else if errors.Is(err, unix.EPERM) {
			return nil
		}
		return err
	})
}
