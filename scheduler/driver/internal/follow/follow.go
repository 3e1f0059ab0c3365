package follow

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/autofs"
	"missingos/scheduler/driver/internal/mounttable"
)

// Restrictions are the attributes with which a sandbox has every mount of the host.
const Restrictions = unix.MOUNT_ATTR_RDONLY | unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV

// TreeType is the filesystem type of /dc. A sandbox has none of the host's.
const TreeType = "fuse.dc"

// Config describes a sandbox that has just got the host's tree. All paths but Root are as the task will see them.
type Config struct {
	Namespace int      // a descriptor of the host's mount namespace
	Root      string   // where the sandbox's root is now
	Dirs      []string // to follow
	Own       []string // the sandbox has these of its own
	Needed    []string // the sandbox is going to mount on these, so what is above them must be there now
}

// A Follower keeps the mounts of a sandbox like the host's, for the life of its process.
type Follower struct {
	host        host
	root        int
	dirs        []string
	awaitChange func() error
	lookups     chan struct{} // a token for each request that the host's automounter is working on

	mu       sync.Mutex
	own      []string // no mount at, above or below these is added or removed
	copies   map[key]*mountCopy
	triggers map[string]*trigger // by mount point
	started  bool
}

// A key says what a mount shows, and where. Its device cannot be used again while the sandbox has a copy.
type key struct {
	point, root, kind string
	major, minor      int
}

func keyOf(m *mountinfo.Info) key { return key{m.Mountpoint, m.Root, m.FSType, m.Major, m.Minor} }

// A mountCopy is the sandbox's copy of a mount.
type mountCopy struct {
	id int // in the sandbox
	// original is open if an automounter has made it, which then does not let it expire; otherwise it is -1. That one
	// cannot see whether the copy is in use, and some filesystems cannot be mounted again while a copy exists.
	original int
}

func (c *mountCopy) release() {
	if c.original >= 0 {
		_ = unix.Close(c.original)
	}
	c.original = -1
}

// Within tells whether a clean path is at or below a directory.
func Within(p, dir string) bool { return dir == "/" || strings.HasPrefix(p+"/", dir+"/") }

func withinAny(p string, dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return Within(p, dir) })
}

func aboveAny(p string, paths []string) bool {
	return slices.ContainsFunc(paths, func(below string) bool { return Within(below, p) })
}

// New takes over the mounts that the sandbox has, and replaces its automount points. Call [Follower.Start] when the
// sandbox is complete.
func New(cfg Config) (_ *Follower, err error) {
	f := &Follower{
		host: host(cfg.Namespace), dirs: cfg.Dirs, own: cfg.Own, lookups: make(chan struct{}, maxLookups),
		copies: map[key]*mountCopy{}, triggers: map[string]*trigger{},
	}
	if f.root, err = unix.Open(cfg.Root, unix.O_PATH|unix.O_CLOEXEC, 0); err != nil {
		return nil, err
	}
	if f.awaitChange, err = f.host.watch(); err != nil {
		return nil, err
	}
	for _, p := range cfg.Needed {
		if withinAny(p, f.dirs) {
			defer f.host.use(p)()
		}
	}
	if err := f.adopt(cfg.Root); err != nil {
		return nil, err
	}
	return f, f.update(func(point string) bool { return aboveAny(point, cfg.Needed) })
}

// adopt records the sandbox's mounts that are the host's. It detaches the automount points, which would never work.
func (f *Follower) adopt(root string) error {
	theirs, err := f.host.table()
	if err != nil {
		return err
	}
	onHost := map[key]bool{}
	var automounts []string
	for _, m := range theirs {
		onHost[keyOf(m)] = true
		if m.FSType == autofs.FSType && f.follows(m.Mountpoint) { // the sandbox may have only what is mounted on it
			automounts = append(automounts, m.Mountpoint)
		}
	}
	ours, err := mounttable.Read()
	for _, m := range ours {
		point, inside := strings.CutPrefix(m.Mountpoint, root+"/")
		m.Mountpoint = "/" + point
		switch {
		case !inside || !f.follows(m.Mountpoint) || m.FSType == TreeType:
		case m.FSType == autofs.FSType:
			automounts = append(automounts, m.Mountpoint)
		case onHost[keyOf(m)]:
			f.copies[keyOf(m)] = &mountCopy{id: m.ID, original: -1}
		}
	}
	for _, point := range automounts {
		// This ends when no mount is left there, or the point has gone with another above it.
		for unix.Unmount(root+point, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) == nil {
		}
		maps.DeleteFunc(f.copies, func(k key, _ *mountCopy) bool { return Within(k.point, point) })
	}
	return err
}

func (f *Follower) follows(point string) bool {
	return withinAny(point, f.dirs) && !withinAny(point, f.own) && !aboveAny(point, f.own)
}

// Start begins to follow. own are the further paths at which the sandbox has mounted something. The sandbox must be
// the root of this process by now, and have /proc.
func (f *Follower) Start(own []string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.own, f.started = slices.Concat(f.own, own), true
	for _, t := range f.triggers {
		if err := f.serve(t); err != nil {
			return fmt.Errorf("%s: %w", t.point, err)
		}
	}
	go func() {
		for f.awaitChange() == nil {
			_ = f.update(func(string) bool { return false }) // the next change tries again
		}
	}()
	return nil
}

// update makes the sandbox's mounts like the host's. What an automounter has mounted is copied only if it is wanted,
// so that a task does not hold every user's home. A mount that cannot be copied is left out, as it may just have gone.
func (f *Follower) update(wanted func(point string) bool) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	table, err := f.host.table()
	if err != nil {
		return err
	}
	if f.started { // before, the sandbox has no /proc
		if err := f.removeGoneLocked(table); err != nil {
			return err
		}
	}
	automounts, absent := map[int]bool{}, map[int]bool{} // by the host's ids
	for _, m := range table {
		automounts[m.ID] = m.FSType == autofs.FSType
	}
	for _, m := range table {
		switch {
		case m.FSType == TreeType || absent[m.Parent]:
			absent[m.ID] = true
		case !f.follows(m.Mountpoint) || f.copies[keyOf(m)] != nil:
		case automounts[m.ID] && f.triggers[m.Mountpoint] != nil:
		case automounts[m.Parent] && !wanted(m.Mountpoint):
			absent[m.ID] = true
			f.listLocked(m.Mountpoint)
		case automounts[m.ID]:
			_ = f.addTriggerLocked(m)
		default:
			_ = f.addCopyLocked(m, automounts[m.Parent])
		}
	}
	return nil
}

func (f *Follower) addCopyLocked(m *mountinfo.Info, automounted bool) error {
	mount, original, err := f.host.clone(m)
	if err != nil {
		return err
	}
	defer unix.Close(mount)
	c := &mountCopy{original: original}
	if c.id, err = mountID(mount); err == nil {
		err = f.attachLocked(mount, m.Mountpoint)
	}
	if err != nil || !automounted {
		c.release()
	}
	if err == nil {
		f.copies[keyOf(m)] = c
	}
	return err
}

func (f *Follower) attachLocked(mount int, point string) error {
	if t, below := f.triggerAboveLocked(point); t != nil {
		t.mkdirAll(below)
	}
	at, err := open(f.root, point, unix.O_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(at)
	return unix.MoveMount(mount, "", at, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

// removeGoneLocked detaches the copies of what the host has unmounted. Files that are open in them stay so.
func (f *Follower) removeGoneLocked(table []*mountinfo.Info) error {
	gone := maps.Clone(f.copies)
	for _, m := range table {
		delete(gone, keyOf(m))
	}
	// Of the mounts at one point, only the top one can be detached, so each removal may allow another.
	for left := -1; left != len(gone); {
		left = len(gone)
		maps.DeleteFunc(gone, func(k key, c *mountCopy) bool { return !f.follows(k.point) || f.detach(k.point, c.id) })
	}
	return f.forgetDetachedLocked()
}

// detach removes a mount if it is the top one at its point, and tells whether it has.
func (f *Follower) detach(point string, id int) bool {
	fd, err := open(f.root, point, unix.O_PATH)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	top, err := mountID(fd)
	return err == nil && top == id && unix.Unmount(fmt.Sprint("/proc/self/fd/", fd), unix.MNT_DETACH) == nil
}

// forgetDetachedLocked drops what the sandbox no longer has. A mount also goes with one above it, and when the host
// removes its directory.
func (f *Follower) forgetDetachedLocked() error {
	table, err := mounttable.Read()
	if err != nil {
		return err
	}
	attached := map[int]bool{}
	for _, m := range table {
		attached[m.ID] = true
	}
	for k, c := range f.copies {
		if !attached[c.id] {
			delete(f.copies, k)
			c.release()
		}
	}
	for point, t := range f.triggers {
		if !attached[t.id] {
			delete(f.triggers, point)
			t.Close()
		}
	}
	return nil
}

// triggerAboveLocked finds the indirect automount point whose filesystem has a path, and the path below it.
func (f *Follower) triggerAboveLocked(p string) (_ *trigger, below string) {
	for dir := path.Dir(p); dir != "/"; dir = path.Dir(dir) {
		if f.hasCopyLocked(func(point string) bool { return point == dir }) {
			break
		}
		if t := f.triggers[dir]; t != nil {
			return t, p[len(dir)+1:]
		}
	}
	return nil, ""
}

func (f *Follower) hasCopyLocked(at func(point string) bool) bool {
	for k := range f.copies {
		if at(k.point) {
			return true
		}
	}
	return false
}
