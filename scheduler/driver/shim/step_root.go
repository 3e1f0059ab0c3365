package shim

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/imagestep"
)

// stepOwn are the task's directories that a step in an image gets last, at paths without links or other mounts. The
// shim uses them with privileges before the step's command runs, so the user must not be able to replace them.
var stepOwn = []string{"/dev", "/proc", "/sys", path.Dir(WorkPath)}

// Paths in the site of a step.
const (
	lowerInSite  = "/lower"
	layersInSite = "/layers"
)

// A stepRoot is an overlay of an image, at rootInSite in a mount namespace of its own.
type stepRoot struct {
	*Brief
	namespace string // as /proc shows it
	layers    *os.Root
	changes   string // its directory in layers
	top       int
	topStat   unix.Statx_t
}

// A stepMount is attached nowhere yet.
type stepMount struct {
	imagestep.Mount
	fd int
}

// build runs on the step's thread, and leaves that with the root that a forker needs.
func (r *stepRoot) build(run *imagestep.Run, sources, layers []int) error {
	if r.twoStages() && isDynamic() { // the second stage would load the image's libraries as the host's root
		return errors.New("this node's dc-shim is linked dynamically; build it with CGO_ENABLED=0")
	}
	mounts, err := r.cloneMounts(run.Mounts, sources)
	defer func() {
		for _, m := range mounts {
			_ = unix.Close(m.fd)
		}
	}()
	if err != nil {
		return err
	}
	links := r.Devices.links()
	if err := r.mountOverlay(layers); err != nil {
		return fmt.Errorf("its overlay cannot be mounted: %v", err)
	}
	defer unix.Close(r.top)
	for _, l := range links {
		if err := r.link(l); err != nil {
			return err
		}
	}
	for i, m := range mounts {
		if err := r.attach(m, i >= len(mounts)-len(stepOwn)); err != nil {
			return fmt.Errorf("mount at %.200s: %v", m.Target, err)
		}
	}
	if run.ReadOnly {
		err = unix.MountSetattr(r.top, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
	}
	if err == nil {
		err = unix.Fchdir(r.top)
	}
	if err == nil && !r.twoStages() { // or else the children change theirs
		err = unix.Chroot(".")
	}
	return err
}

func isDynamic() bool {
	const atBase = 7 // the address of the dynamic linker; see getauxval(3)
	vector, err := unix.Auxv()
	return err != nil || slices.ContainsFunc(vector, func(e [2]uintptr) bool { return e[0] == atBase && e[1] != 0 })
}

// cloneMounts copies mounts of the task. A copy keeps the flags of its original, and all that is mounted below it.
func (r *stepRoot) cloneMounts(wanted []imagestep.Mount, sources []int) (all []stepMount, err error) {
	add := func(m imagestep.Mount, dir int, name string) {
		var fd int
		if err != nil {
			return
		}
		if fd, err = cloneMount(m, dir, name); err != nil {
			err = fmt.Errorf("mount at %.200s: %v", m.Target, err)
			return
		}
		all = append(all, stepMount{m, fd})
	}
	for _, m := range r.Devices.ContainerMounts() {
		if !within(m.Destination, "/dev") {
			add(imagestep.Mount{Target: m.Destination}, unix.AT_FDCWD, m.Source)
		}
	}
	for _, m := range wanted {
		switch {
		case m.Tmpfs:
			add(m, -1, "")
		case len(sources) == 0:
			return all, errors.New("the request is malformed")
		default:
			add(m, sources[0], "")
			sources = sources[1:]
		}
	}
	for _, dir := range stepOwn {
		add(imagestep.Mount{Target: dir}, unix.AT_FDCWD, dir)
	}
	return all, err
}

func cloneMount(m imagestep.Mount, dir int, name string) (fd int, err error) {
	if m.Tmpfs {
		fd, err = newTmpfs()
	} else {
		const flags = unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC | unix.AT_RECURSIVE | unix.AT_EMPTY_PATH
		fd, err = unix.OpenTree(dir, name, flags)
	}
	if err != nil {
		return 0, err
	}
	attr := &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID, Propagation: unix.MS_SLAVE} // for automounts
	if m.ReadOnly {
		attr.Attr_set |= unix.MOUNT_ATTR_RDONLY
	}
	if err = unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, attr); err != nil {
		_ = unix.Close(fd)
	}
	return fd, err
}

func newTmpfs() (int, error) {
	config, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer unix.Close(config)
	if err := unix.FsconfigCreate(config); err != nil {
		return 0, err
	}
	return unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NODEV)
}

// enterSite gives the thread a mount namespace whose root is a new site, with none of the task's mounts.
func (r *stepRoot) enterSite(b *builder) {
	const own = "/proc/thread-self/ns/mnt"
	b.do("unshare", "the mounts", func() error { return unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS) })
	b.do("leave", "the task's root", func() error {
		namespace, err := os.Open(own)
		if err != nil {
			return err
		}
		defer namespace.Close()
		r.namespace, err = os.Readlink(own)
		return cmp.Or(err, unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNS))
	})
	// Automounts are shared, so the task would otherwise lose its own when these are unmounted.
	b.mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
	b.mount("dc", "/proc", "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755") // any directory would do
	b.pivot("/proc")
	b.mkdir(0o755, "/run", "/run/dc", rootInSite, "/proc", lowerInSite, layersInSite)
	if r.twoStages() { // for the maps of the user namespace
		b.mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "")
	}
}

// mountOverlay enters a site, and opens top.
func (r *stepRoot) mountOverlay(layers []int) error {
	b := &builder{}
	if len(layers) == 1 { // the changes go to the task's disk
		disk, err := cloneWritable(bundlePath)
		if err != nil {
			return err
		}
		defer unix.Close(disk)
		layers = append(slices.Clip(layers), disk)
	}
	r.enterSite(b)
	for i, fd := range layers {
		point := []string{lowerInSite, layersInSite}[i]
		b.do("mount", point, func() error {
			return unix.MoveMount(fd, "", unix.AT_FDCWD, point, unix.MOVE_MOUNT_F_EMPTY_PATH)
		})
	}
	b.do("open", layersInSite, func() (err error) { r.layers, err = os.OpenRoot(layersInSite); return err })
	r.changes = rand.Text()
	dir := layersInSite + "/" + r.changes
	b.mkdir(0o755, dir, dir+"/upper", dir+"/work")
	b.do("chown", "/", func() error { return r.give(dir + "/upper") })
	// Without volatile, its end syncs the whole drive.
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s/upper,workdir=%[2]s/work,volatile", lowerInSite, dir)
	b.mount("overlay", rootInSite, "overlay", unix.MS_NOSUID|unix.MS_NODEV, options)
	b.do("open", "/", func() (err error) {
		if r.top, err = unix.Open(rootInSite, unix.O_PATH|unix.O_CLOEXEC, 0); err == nil {
			r.topStat = identify(r.top)
		}
		return err
	})
	return b.err
}

// cloneWritable copies a mount that the sandbox has read-only.
func cloneWritable(dir string) (int, error) {
	fd, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return 0, err
	}
	err = unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_clr: unix.MOUNT_ATTR_RDONLY})
	if err != nil {
		_ = unix.Close(fd)
	}
	return fd, err
}

// identify returns the type, the inode and the mount of a descriptor, or zeros.
func identify(fd int) (st unix.Statx_t) {
	const mask = unix.STATX_TYPE | unix.STATX_INO | unix.STATX_MNT_ID
	_ = unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, mask, &st)
	return st
}

func (r *stepRoot) removeChanges() {
	if r.layers != nil {
		_ = r.layers.RemoveAll(r.changes) // or else they go with the task's files
		r.layers.Close()
	}
}

func (r *stepRoot) attach(m stepMount, own bool) (err error) {
	var point int
	isDir := identify(m.fd).Mode&unix.S_IFMT == unix.S_IFDIR
	if own {
		point, err = r.ownPoint(m.Target)
	} else {
		point, err = r.userPoint(path.Join("/", m.Target), isDir, m.Cover, maxLinks)
	}
	if err != nil {
		return err
	}
	defer unix.Close(point)
	switch st := identify(point); {
	case st.Mnt_id == r.topStat.Mnt_id && st.Ino == r.topStat.Ino:
		return errors.New("it is the root of the image")
	case isDir && st.Mode&unix.S_IFMT != unix.S_IFDIR:
		return errors.New("it is a file, but the source is a directory")
	case !isDir && st.Mode&unix.S_IFMT == unix.S_IFDIR:
		return errors.New("it is a directory, but the source is a file")
	}
	return unix.MoveMount(m.fd, "", point, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

// ownPoint opens a directory of the overlay itself. It replaces what else the image has on the way.
func (r *stepRoot) ownPoint(name string) (int, error) {
	dir := r.top
	if parent := path.Dir(name); parent != "/" {
		var err error
		if dir, err = r.ownPoint(parent); err != nil {
			return 0, err
		}
		defer unix.Close(dir)
	}
	_ = unix.Unlinkat(dir, path.Base(name), 0) // if one of these matters and fails, so does the open
	_ = unix.Mkdirat(dir, path.Base(name), 0o755)
	fd, err := unix.Openat2(dir, path.Base(name), &unix.OpenHow{
		Flags:   unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV,
	})
	if err == unix.EXDEV {
		return 0, errors.New("another mount is in its way")
	}
	return fd, err
}

// userPoint opens a path in the new root with the user's rights, and makes it if it is missing. Symbolic links are
// followed as the step would follow them.
func (r *stepRoot) userPoint(name string, isDir, cover bool, links int) (fd int, err error) {
	const resolve = unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS
	how := &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: resolve}
	if cover {
		how.Flags |= unix.O_NOFOLLOW
	}
	open := func() (err error) {
		for err = unix.EAGAIN; err == unix.EAGAIN; { // after any rename or mount on the machine, if the path has ".."
			fd, err = unix.Openat2(r.top, name, how)
		}
		return err
	}
	if err := r.asUser(open); err != unix.ENOENT || name == "/" {
		return fd, err
	}
	parent, base := path.Split(name)
	dir, err := r.userPoint(cmp.Or(parent[:len(parent)-1], "/"), true, false, links)
	if err != nil {
		return 0, err
	}
	defer unix.Close(dir)
	link := make([]byte, unix.PathMax)
	if n, err := unix.Readlinkat(dir, base, link); err == nil { // it leads to nothing yet
		if name = string(link[:n]); links == 0 {
			return 0, unix.ELOOP
		} else if !path.IsAbs(name) {
			name = parent + name
		}
		return r.userPoint(name, isDir, false, links-1)
	}
	if err := r.create(dir, base, isDir); err != nil && err != unix.EEXIST && base != "" {
		return 0, err
	}
	err = r.asUser(open)
	return fd, err
}

// create makes a mount point for the user. Only in the overlay does that need no permission.
func (r *stepRoot) create(dir int, name string, isDir bool) error {
	create := func() error {
		if isDir {
			return unix.Mkdirat(dir, name, 0o755)
		}
		return unix.Mknodat(dir, name, unix.S_IFREG|0o644, 0)
	}
	if err := r.asUser(create); err != unix.EACCES || identify(dir).Mnt_id != r.topStat.Mnt_id {
		return err
	}
	return create()
}

// asUser calls f while the thread has no more rights to files than the task's processes.
func (r *stepRoot) asUser(f func() error) error {
	groups := make([]int, len(r.Groups))
	for i, g := range r.Groups {
		groups[i] = int(r.HostID(g))
	}
	var own, none [2]unix.CapUserData
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	if err := cmp.Or(unix.Capget(&header, &own[0]), unix.Setgroups(groups)); err != nil {
		return err
	}
	none = own
	none[0].Effective, none[1].Effective = 0, 0 // a task of root has the uid 0 without them
	uid, gid := int(r.HostID(r.UID)), int(r.HostID(r.GID))
	err := cmp.Or(unix.Setfsgid(gid), unix.Setfsuid(uid), unix.Capset(&header, &none[0]))
	if err == nil {
		err = f()
	}
	return cmp.Or(unix.Setfsuid(0), unix.Setfsgid(0), unix.Capset(&header, &own[0]), err)
}
