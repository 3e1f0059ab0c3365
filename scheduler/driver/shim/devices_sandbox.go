package shim

import (
	"fmt"
	"os"
	"path"
	"slices"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
)

// A deviceSetup gives a sandbox its Devices. Its methods are steps of isolate, in this order. All but the first do
// nothing for a task without devices.
type deviceSetup struct {
	*builder
	*Devices
	image   bool       // the runtime makes the mounts and runs the hooks
	sources []*os.File // of the mounts, with O_PATH
	points  []string   // where a task without an image gets each of them; "" if it has that from the host
}

// openDevices opens the sources of the mounts before the sandbox hides some.
func (b *builder) openDevices(s *shim) *deviceSetup {
	d := &deviceSetup{builder: b, Devices: s.Devices, image: s.Runtime != nil}
	if d.Devices == nil {
		return d
	}
	d.sources, d.points = make([]*os.File, len(d.Mounts)), make([]string, len(d.Mounts))
	for i, m := range d.Mounts {
		b.do("open", m.Source, func() (err error) { d.sources[i], err = os.OpenFile(m.Source, unix.O_PATH, 0); return err })
	}
	return d
}

// layerHost comes before the host's directories are bound. It lets mounts and hooks add files to them.
func (d *deviceSetup) layerHost() {
	if d.Devices == nil || d.image || d.err != nil {
		return
	}
	needed := len(d.Hooks.CreateContainer) > 0
	for i, m := range d.Mounts {
		if m.Destination == "" {
			continue
		}
		d.do("find", m.Destination, func() error { return d.findPoint(i) })
		if _, err := os.Lstat(d.points[i]); isLayered(d.points[i]) && err != nil {
			needed = true
		}
	}
	for _, dir := range layeredDirs {
		if info, err := os.Lstat(dir); needed && err == nil && info.IsDir() {
			d.do("lay an overlay on", dir, func() error { return layer(dir) })
		}
	}
}

func (d *deviceSetup) findPoint(i int) error {
	m := d.Mounts[i]
	source, err := d.sources[i].Stat()
	if err != nil {
		return err
	}
	if HidesHostPath(m.Destination) {
		d.points[i] = m.Destination
		return nil
	}
	if d.points[i], err = resolveTarget("", Volume{Target: m.Destination, Dir: source.IsDir()}); err != nil {
		return err
	}
	there, err := os.Stat(d.points[i])
	asTheHosts := slices.Contains(m.Options, "ro") && source.Mode()&os.ModeDevice == 0
	if err == nil && os.SameFile(source, there) && asTheHosts && !HidesHostPath(d.points[i]) {
		d.points[i] = ""
	}
	return nil
}

// prepare makes the device files and the mount points while the root can still be changed, and runs the hooks.
func (d *deviceSetup) prepare(s *shim) {
	if d.Devices == nil {
		return
	}
	for _, f := range d.Files {
		d.do("mknod", f.Path, func() error {
			if err := os.MkdirAll(root+path.Dir(f.Path), 0o755); err != nil {
				return err
			}
			_ = unix.Unlink(root + f.Path) // every sandbox has some
			return unix.Mknod(root+f.Path, f.Mode, int(f.Number))
		})
	}
	for i := range d.Mounts {
		d.do("make a mount point for", d.Mounts[i].Source, func() error { return d.makePoint(i, DeviceMountPath(i)) })
	}
	if d.image {
		return
	}
	if s.ownsEtc() { // it is made later, from the layered one
		d.mkdir(0o755, root+etcPath)
		d.bind(etcPath, root+etcPath)
	}
	for i, point := range d.points {
		if point != "" && s.tempOf(point) == "" {
			d.do("make a mount point for", point, func() error { return d.makePoint(i, point) })
		}
	}
	if len(d.Hooks.CreateContainer) > 0 {
		d.attachAll(func(point string) bool { return s.tempOf(point) == "" })
		d.runHooks()
	}
	if s.ownsEtc() {
		d.do("unmount", etcPath, func() error { return unix.Unmount(root+etcPath, unix.MNT_DETACH) })
		d.do("remove", etcPath, func() error { return unix.Rmdir(root + etcPath) })
	}
}

// makePoint never changes the host. What is missing in a layered directory is made in its overlay.
func (d *deviceSetup) makePoint(i int, point string) error {
	source, err := d.sources[i].Stat()
	if err != nil {
		return err
	}
	if _, err := os.Lstat(root + point); err == nil {
		return nil
	}
	if HidesHostPath(point) || isLayered(point) && createPath(root+point, source.IsDir()) == nil {
		return createPath(root+point, source.IsDir())
	}
	return makePoint(point, source.IsDir())
}

// finish follows the step that makes all mounts read-only, since these have flags of their own.
func (d *deviceSetup) finish(s *shim) {
	if d.Devices == nil {
		return
	}
	for i, point := range d.points {
		if s.tempOf(point) != "" {
			d.do("make a mount point for", point, func() error { return d.makePoint(i, point) })
		}
	}
	d.attachAll(func(string) bool { return true })
	for _, source := range d.sources {
		source.Close()
	}
}

func (d *deviceSetup) attachAll(wanted func(point string) bool) {
	for i, m := range d.Mounts {
		for _, point := range []string{DeviceMountPath(i), d.points[i]} {
			if point != "" && wanted(point) {
				d.do("mount", point, func() error { return attach(d.sources[i], m, point) })
			}
		}
	}
}

func attach(source *os.File, m specs.Mount, point string) error {
	var recursive uint
	if slices.Contains(m.Options, "rbind") {
		recursive = unix.AT_RECURSIVE
	}
	const flags = unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC | unix.AT_EMPTY_PATH
	mount, err := unix.OpenTree(int(source.Fd()), "", flags|recursive)
	if err != nil {
		return fmt.Errorf("%s: %v", m.Source, err)
	}
	defer unix.Close(mount)
	attr := &unix.MountAttr{}
	for _, option := range m.Options {
		attr.Attr_set |= map[string]uint64{
			"ro": unix.MOUNT_ATTR_RDONLY, "nosuid": unix.MOUNT_ATTR_NOSUID, "nodev": unix.MOUNT_ATTR_NODEV,
			"noexec": unix.MOUNT_ATTR_NOEXEC,
		}[option]
	}
	return attachInRoot(mount, recursive, attr, point)
}

// allowLocking raises the shim's own limit, which all processes of the task inherit. Locked memory counts as the
// task's, so its cgroup still limits it.
func allowLocking() {
	limit := unix.Rlimit{Cur: unix.RLIM_INFINITY, Max: unix.RLIM_INFINITY}
	if unix.Setrlimit(unix.RLIMIT_MEMLOCK, &limit) != nil && unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit) == nil {
		limit.Cur = limit.Max // the daemon has told the user
		_ = unix.Setrlimit(unix.RLIMIT_MEMLOCK, &limit)
	}
}
