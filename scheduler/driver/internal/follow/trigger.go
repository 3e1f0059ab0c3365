package follow

import (
	"cmp"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/autofs"
)

// maxLookups is how many automounts of one task the host is asked for at once. Each takes a thread; others wait.
const maxLookups = 16

// A trigger is the sandbox's automount point in the place of one of the host. It stays when that one goes, since it
// passes requests on by their paths, and so works with the automounter's next run too.
type trigger struct {
	*autofs.FS
	point string
	id    int // of its mount
}

// addTriggerLocked gives it the permissions and the names of the host's.
func (f *Follower) addTriggerLocked(m *mountinfo.Info) error {
	direct := !slices.Contains(strings.Split(m.VFSOptions, ","), "indirect")
	var st unix.Stat_t
	var names []string
	err := f.host.run(func() error {
		fd, found, err := openMount(m)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		switch same := keyOf(found) == keyOf(m); {
		case direct && (same || found.Parent == m.ID):
			return nil
		case !same:
			return errCovered
		}
		dir, err := unix.Openat(fd, ".", unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		listed := os.NewFile(uintptr(dir), m.Mountpoint)
		defer listed.Close()
		names, err = listed.Readdirnames(0)
		return cmp.Or(err, unix.Fstat(dir, &st))
	})
	if err != nil {
		return err
	}
	fs, mount, err := autofs.New(direct)
	if err != nil {
		return err
	}
	defer unix.Close(mount)
	t := &trigger{FS: fs, point: m.Mountpoint}
	if t.id, err = mountID(mount); err == nil && !direct {
		err = cmp.Or(t.Root.Chown(int(st.Uid), int(st.Gid)), unix.Fchmod(int(t.Root.Fd()), st.Mode&0o777))
	}
	for _, name := range names {
		t.mkdirAll(name)
	}
	if err == nil {
		err = f.attachLocked(mount, t.point)
	}
	if err == nil && f.started {
		err = f.serve(t)
	}
	if err != nil {
		t.Close()
		return err
	}
	f.triggers[t.point] = t
	return nil
}

// mkdirAll leaves a failure to the mount that needs the directory.
func (t *trigger) mkdirAll(below string) {
	if dir := path.Dir(below); dir != "." {
		t.mkdirAll(dir)
	}
	_ = unix.Mkdirat(int(t.Root.Fd()), below, 0o755)
}

// listLocked lets a listing show the name under which the host has mounted something. The directory is empty, so a
// look into it causes a request.
func (f *Follower) listLocked(point string) {
	if t, below := f.triggerAboveLocked(point); t != nil {
		name, _, _ := strings.Cut(below, "/")
		t.mkdirAll(name)
	}
}

// serve answers a trigger's requests until it is closed. Its mount must be writable for the follower's directories,
// which lets no task write. It is shared, so that the copies reach the task's own mount namespaces too.
func (f *Follower) serve(t *trigger) error {
	attr := &unix.MountAttr{Attr_clr: unix.MOUNT_ATTR_RDONLY, Propagation: unix.MS_SHARED}
	if err := unix.MountSetattr(int(t.Root.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_NO_AUTOMOUNT, attr); err != nil {
		return err
	}
	go func() {
		for r, err := t.Next(); err == nil; r, err = t.Next() {
			f.lookups <- struct{}{}
			go func() {
				t.Answer(r, f.fetch(t, r.Name))
				<-f.lookups
			}()
		}
	}()
	return nil
}

// fetch has the host mount what a task is looking for, and tells whether the sandbox has it now.
func (f *Follower) fetch(t *trigger, name string) bool {
	p := path.Join(t.point, name)
	defer f.host.use(p)()
	_ = f.update(func(point string) bool { return Within(point, p) }) // or nothing is found
	link := f.host.readlink(p)                                        // an automounter may make one in place of a mount
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.triggers[t.point] != t {
		return false
	}
	if link != "" && !t.Direct {
		_ = unix.Unlinkat(int(t.Root.Fd()), name, unix.AT_REMOVEDIR) // if it was listed
		return unix.Symlinkat(link, int(t.Root.Fd()), name) == nil
	}
	for point := range f.triggers {
		if point != t.point && Within(point, p) {
			return true
		}
	}
	return f.hasCopyLocked(func(point string) bool { return Within(point, p) })
}

// HasAutomounts tells whether a lookup of the task can find what one of this process cannot; see package autofs.
func (f *Follower) HasAutomounts() bool {
	if f == nil {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.triggers) > 0
}

// use has the host's automounter mount all that is on the way to a path, and keeps that from expiring until release.
// It blocks as long as the automounter does.
func (h host) use(p string) (release func()) {
	fd := -1
	_ = h.run(func() (err error) { fd, err = open(unix.AT_FDCWD, p, unix.O_PATH|unix.O_DIRECTORY); return err })
	return func() {
		if fd >= 0 {
			_ = unix.Close(fd)
		}
	}
}

// readlink returns "" unless the path is a symbolic link.
func (h host) readlink(p string) (target string) {
	_ = h.run(func() (err error) { target, err = os.Readlink(p); return err })
	return target
}
