package ctl

import (
	"os"
	"path/filepath"
	"strings"
)

const scratchDiskKind = "volume"

// A scratchDisk is a scratch directory with a temporary disk. Its file "name" tells it from a directory that was
// renamed.
type scratchDisk struct {
	*scratch
	spec string // of the disk's source, which need not exist
	job  string
}

func (a scratchArea) diskIn(s *scratch) scratchDisk {
	job := strings.TrimPrefix(filepath.Base(s.named), scratchPrefix)
	return scratchDisk{s, "/dc" + strings.TrimPrefix(s.named, a.mount) + "/disk", job}
}

// newScratchDisk first removes the disks that killed commands have left in the area.
func (e *Env) newScratchDisk(a scratchArea) (scratchDisk, error) {
	e.sweepScratchDisks(a)
	s, err := a.create(a.newName(scratchDiskKind))
	if err != nil {
		return scratchDisk{}, err
	}
	d := a.diskIn(s)
	if err = d.publish("name", []byte(filepath.Base(d.named))); err != nil {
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
		s, err := a.open(filepath.Join(a.mount, a.dir, entry.Name()), func(path string) bool {
			name, _ := os.ReadFile(path + "/name")
			return string(name) == entry.Name()
		})
		if err == nil {
			d := a.diskIn(s)
			e.removeJob(filepath.Join(a.mount, "jobs", d.job))
			e.removeScratchDisk(d)
		}
	}
}

// removeScratchDisk only warns if it fails.
func (e *Env) removeScratchDisk(d scratchDisk) {
	e.forgetVolume(d.spec)
	e.removeScratch(d.scratch)
}

// source describes the disk's directory, which must exist by now.
func (d scratchDisk) source() (dataPath, error) {
	info, err := os.Lstat(d.path + "/disk")
	if err != nil {
		return dataPath{}, d.withName(err)
	}
	return dataPath{spec: d.spec, ino: inodeOf(info)}, nil
}
