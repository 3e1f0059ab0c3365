package ctl

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	scratchDiskKind = "volume"
	// scratchSearchBits are added to the mode if a task of another user must reach what is inside.
	scratchSearchBits = 0o011
)

// A scratchDisk is a scratch directory with a temporary disk. Its parent may be another user's, who can put anything in
// its place. So it is used through a descriptor, and its file "name" tells it from a directory that was renamed.
type scratchDisk struct {
	*scratch // whose path leads through dir
	dir      *os.File
	named    string // the path by which it was opened
	spec     string // of the disk's source, which need not exist
	job      string
}

// descriptorPath leads to an open directory, also for a child process.
func descriptorPath(dir *os.File) string {
	return fmt.Sprintf("/proc/%d/fd/%d/.", os.Getpid(), dir.Fd())
}

// lockDisk locks a private directory of the caller's, if accept says yes to its path.
func (a scratchArea) lockDisk(named string, accept func(path string) bool) (d scratchDisk, err error) {
	if d.dir, err = os.OpenFile(named, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0); err != nil {
		return d, err
	}
	path := descriptorPath(d.dir)
	info, err := a.statOwn(path)
	if err == nil && (info.Mode().Perm()&^scratchSearchBits != 0o700 || !accept(path)) {
		err = fmt.Errorf("another user has replaced %s", named)
	}
	if err == nil {
		d.scratch, err = lockScratch(path)
	}
	if err != nil {
		return d, errors.Join(err, d.dir.Close())
	}
	d.named, d.spec = named, "/dc"+strings.TrimPrefix(named, a.mount)+"/disk"
	d.job = strings.TrimPrefix(filepath.Base(named), scratchPrefix)
	return d, nil
}

// newScratchDisk first removes the disks that killed commands have left in the area.
func (e *Env) newScratchDisk(a scratchArea) (scratchDisk, error) {
	e.sweepScratchDisks(a)
	named := filepath.Join(a.mount, a.newName(scratchDiskKind))
	if err := os.Mkdir(named, 0o700); err != nil {
		return scratchDisk{}, fmt.Errorf("cannot make a temporary directory (see --state-dir): %w", err)
	}
	d, err := a.lockDisk(named, func(path string) bool {
		entries, err := os.ReadDir(path)
		return err == nil && len(entries) == 0
	})
	if err != nil {
		return d, err
	}
	if err = d.publish("name", []byte(filepath.Base(named))); err != nil {
		e.removeScratchDisk(d)
	}
	return d, err
}

func (e *Env) sweepScratchDisks(a scratchArea) {
	entries, _ := os.ReadDir(filepath.Join(a.mount, a.dir)) // this run does not depend on it
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), scratchPrefix+scratchDiskKind) {
			continue
		}
		d, err := a.lockDisk(filepath.Join(a.mount, a.dir, entry.Name()), func(path string) bool {
			name, _ := os.ReadFile(path + "/name")
			return string(name) == entry.Name()
		})
		if err == nil {
			e.removeJob(filepath.Join(a.mount, "jobs", d.job))
			e.removeScratchDisk(d)
		}
	}
}

// removeScratchDisk only warns if it fails.
func (e *Env) removeScratchDisk(d scratchDisk) {
	defer d.dir.Close()
	defer d.lock.Close()
	e.forgetVolume(d.spec)
	entries, err := os.ReadDir(d.path)
	for _, entry := range entries {
		err = cmp.Or(err, os.RemoveAll(d.path+"/"+entry.Name()))
	}
	if err = cmp.Or(err, unix.Rmdir(d.named)); err != nil {
		fmt.Fprintf(e.Stderr, "dcctl: cannot remove %s: %v\n", d.named, err)
	}
}
