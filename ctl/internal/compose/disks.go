package compose

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"syscall"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	datafile "missingos/srv/dc/file"
	"missingos/srv/dc/work"
)

// defaultDiskMiB is the size that --disks gives. An image is sparse, so only what is used takes space.
const defaultDiskMiB = 100 << 10

// Disks is what a project remembers about disks.
type Disks struct {
	ByDefault bool             `json:"by_default"` // new named volumes are disks
	SizeMiB   map[string]int64 `json:"size_mib"`   // by source, also before a task has made the image
}

// ParseDiskSize reads the size of a disk, as a spec has it.
func ParseDiskSize(text string) (mib int64, _ error) {
	mib, err := jobspec.ParseAmount(work.Disk, text)
	if err != nil || mib < jobspec.MinDiskMiB || mib > jobspec.MaxDiskMiB {
		return 0, fmt.Errorf("want a size from %s to %s, such as 10G",
			work.Disk.Format(jobspec.MinDiskMiB), work.Disk.Format(jobspec.MaxDiskMiB))
	}
	return mib, nil
}

// HasDisk tells whether a directory of /dc/data is the source of a disk. An ordinary volume can have a file with the
// name of an image too, but only an image gives EPERM to a writer.
func HasDisk(dir string) bool {
	f, err := os.OpenFile(filepath.Join(dir, datafile.DiskImage), os.O_WRONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err == nil {
		f.Close()
	}
	return errors.Is(err, syscall.EPERM)
}

// whyNoDisk tells what keeps a volume from being a disk, or "".
func (a *App) whyNoDisk(v Volume) string {
	for _, s := range a.Services {
		for _, m := range s.spec.Volumes {
			switch {
			case !jobspec.Within(m.Source, v.Source):
			case m.Source != v.Source:
				return s.Name + " mounts a subpath of it, and a disk is mounted whole"
			case s.spec.Type == "system" || s.spec.Distinct && s.Replicas > 1:
				return s.Name + " must run on several nodes, and a disk is on one"
			}
		}
	}
	return ""
}

// useDisk makes a volume a disk in all services.
func (a *App) useDisk(r report, v Volume, mib int64) {
	if why := a.whyNoDisk(v); why != "" {
		r.refuse("", "%s", why)
		return
	}
	for _, s := range a.Services {
		for target, m := range s.spec.Volumes {
			if m.Source == v.Source {
				m.Disk = work.Disk.Format(mib)
				s.spec.Volumes[target] = m
			}
		}
	}
}

// chooseDisks decides the kind of each named volume. One that exists keeps its kind, whatever the file and flags say.
func (c *Changes) chooseDisks(app *App, refusals *[]string) {
	c.disks = Disks{*cmp.Or(app.Disks, &c.store.Disks.ByDefault), map[string]int64{}}
	maps.Copy(c.disks.SizeMiB, c.store.Disks.SizeMiB)
	for _, v := range app.Volumes {
		r, asked := report{"volumes." + v.Name, refusals, &c.Warnings}, orZero(app.Disks)
		mib, err := c.store.diskSize(v.Source)
		switch isNew := errors.Is(err, fs.ErrNotExist); {
		case err != nil && !isNew:
			r.refuse("", "%v", err)
		case !isNew && mib == 0 && v.diskMiB > 0:
			r.refuse(extensionKey+".disk", "the volume is a directory; %s", c.store.importAdvice(v))
		case !isNew && mib == 0 && asked:
			r.warn("", "stays a directory; %s", c.store.importAdvice(v))
		case v.diskMiB > 0:
			mib = v.diskMiB
		case !isNew || !c.disks.ByDefault:
		case app.whyNoDisk(v) != "":
			r.warn("", "is a directory, because %s", app.whyNoDisk(v))
		default:
			mib = defaultDiskMiB
		}
		if delete(c.disks.SizeMiB, v.Source); mib > 0 {
			c.disks.SizeMiB[v.Source] = mib
			app.useDisk(r, v, mib)
		}
	}
}

// diskSize returns 0 for a volume that is a directory, and fs.ErrNotExist for a new one.
func (s *Store) diskSize(source string) (mib int64, _ error) {
	dir, remembered := s.Local(source), s.Disks.SizeMiB[source]
	switch image, err := os.Lstat(filepath.Join(dir, datafile.DiskImage)); {
	case err == nil && remembered > 0:
		return remembered, nil
	case err == nil && HasDisk(dir): // imported, or another project's
		return max(image.Size()/dc.MiB, jobspec.MinDiskMiB), nil
	case err == nil || errors.Is(err, syscall.ENOTDIR) || errors.Is(err, fs.ErrPermission) && remembered == 0:
		return 0, nil
	case !errors.Is(err, fs.ErrNotExist):
		return 0, err
	case remembered == 0:
		_, err := os.Stat(dir)
		return 0, err
	}
	f, err := os.Open(dir)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	names, err := f.Readdirnames(1)
	if err == io.EOF || err == nil && names[0] == datafile.DiskImage { // its first task is starting, or has failed to
		return remembered, nil
	}
	return 0, err
}

func (s *Store) importAdvice(v Volume) string {
	return fmt.Sprintf("to make it a disk, run `dcctl compose down`, `mv %[1]s %[1]s.old` and "+
		"`dcctl volume import %[1]s.old %[1]s --disk %s`",
		s.Local(v.Source), work.Disk.Format(cmp.Or(v.diskMiB, defaultDiskMiB)))
}
