package shim

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"
)

// The hooks of devices cannot run for a step: they would be the host's root, and work on a user's image. This file
// repeats what they are mostly for, which is to make a driver's libraries loadable by their usual names.

// stepLibraryDir, in the image of a step, has links to the libraries of the task's devices and to no others. So it can
// be in LD_LIBRARY_PATH, in place of a new ld.so.cache.
const stepLibraryDir = "/run/dc-libraries"

// A deviceLink is a symbolic link to the destination of a mount.
type deviceLink struct{ name, target string }

func isLibrary(name string) bool { return strings.Contains(path.Base(name)+".", ".so.") }

// libraryDir returns stepLibraryDir, or "" if steps have none. d may be nil.
func (d *Devices) libraryDir() string {
	for _, m := range d.ContainerMounts() {
		if isLibrary(m.Destination) {
			return stepLibraryDir
		}
	}
	return ""
}

// links lists the links to the mounted files that the task has beside them, from the host or from its own hooks, and
// those of stepLibraryDir. d may be nil.
func (d *Devices) links() (links []deviceLink) {
	type inode struct{ device, number uint64 }
	inodeOf := func(name string) inode {
		var st unix.Stat_t
		_ = unix.Stat(name, &st) // a missing file matches no mount
		return inode{st.Dev, st.Ino}
	}
	mounted, dirs := map[inode]string{}, map[string]bool{}
	addLibrary := func(name, target string) {
		if isLibrary(name) {
			links = append(links, deviceLink{stepLibraryDir + "/" + path.Base(name), target})
		}
	}
	for _, m := range d.ContainerMounts() {
		if !within(m.Destination, "/dev") {
			mounted[inodeOf(m.Source)], dirs[path.Dir(m.Destination)] = m.Destination, true
			addLibrary(m.Destination, m.Destination)
		}
	}
	for dir := range dirs {
		entries, _ := os.ReadDir(dir)
		for _, e := range entries {
			if e.Type() != fs.ModeSymlink {
				continue
			}
			if name := path.Join(dir, e.Name()); mounted[inodeOf(name)] != "" && mounted[inodeOf(name)] != name {
				links = append(links, deviceLink{name, mounted[inodeOf(name)]})
				addLibrary(name, mounted[inodeOf(name)])
			}
		}
	}
	return links
}

// link makes a link in the overlay, in place of what the image has there.
func (r *stepRoot) link(l deviceLink) error {
	dir, err := r.userPoint(path.Dir(l.name), true, false, maxLinks)
	if err == nil {
		defer unix.Close(dir)
	}
	if err == nil && identify(dir).Mnt_id == r.topStat.Mnt_id {
		_ = unix.Unlinkat(dir, path.Base(l.name), 0) // if that matters and fails, so does the next call
		err = unix.Symlinkat(l.target, dir, path.Base(l.name))
	}
	if err != nil {
		return fmt.Errorf("link %s: %v", l.name, err)
	}
	return nil
}
