package compose

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/sshwire"
)

// A project in a home directory is a checkout that was uploaded by SSH. Its files are mounted themselves, like all of
// /dc/data, but a change of them must update their services, as that of a copy does.

// maxComparedBytes is the size above which a file of a home directory is compared by its size and time. Smaller ones
// are read, since every checkout in CI has new times.
const maxComparedBytes = dc.MiB

// inHomeProject tells whether source, as specs name it, is beside a Compose file in a home directory.
func (t *translation) inHomeProject(source string) bool {
	dir, ok := t.cluster.InData(t.project.WorkingDir)
	return ok && jobspec.Within(dir, jobspec.DataPath+sshwire.Homes) && jobspec.Within(source, dir)
}

// digestHomeFiles describes what no service can change in source. It leaves directories out, since a task creates its
// missing sources.
func (c *Changes) digestHomeFiles(source string, digest io.Writer) error {
	top, written := realPath(c.store.Local(source)), c.app.changedByTasks()
	return filepath.WalkDir(top, func(name string, entry fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = entry.Info()
		}
		if err != nil {
			return unlessInaccessible(err)
		}
		if name == top && !info.IsDir() { // rsync replaces a file, and a task keeps the one that it has mounted
			fmt.Fprintln(digest, info.Sys().(*syscall.Stat_t).Ino)
		}
		inData := source + strings.TrimPrefix(name, top)
		switch skipped := withinAny(inData, written...); {
		case skipped && info.IsDir():
			return fs.SkipDir
		case skipped || info.IsDir():
			return nil
		}
		content, err := describeContent(name, info)
		fmt.Fprintf(digest, "%q %v %q\n", inData, info.Mode(), content)
		return unlessInaccessible(err)
	})
}

// unlessInaccessible drops the error about a file that the service cannot read either.
func unlessInaccessible(err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return nil
	}
	return err
}

func describeContent(name string, info fs.FileInfo) (string, error) {
	switch {
	case info.Mode()&fs.ModeSymlink != 0:
		return os.Readlink(name)
	case !info.Mode().IsRegular() || info.Size() > maxComparedBytes:
		return fmt.Sprint(info.Size(), info.ModTime().UnixNano()), nil
	}
	content, err := os.ReadFile(name)
	return fmt.Sprintf("%x", sha256.Sum256(content)), err
}

// changedByTasks lists the writable sources, and the mount points of mounts that are inside others.
func (a *App) changedByTasks() (paths []string) {
	for _, s := range a.Services {
		for target, v := range s.spec.Volumes {
			if !v.ReadOnly {
				paths = append(paths, v.Source)
			}
			for inner := range s.spec.Volumes {
				if inner != target && jobspec.Within(inner, target) {
					paths = append(paths, path.Join(v.Source, strings.TrimPrefix(inner, target)))
				}
			}
		}
	}
	return paths
}
