package shim

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/follow"
	"missingos/scheduler/driver/internal/mounttable"
)

// The new root is built on a tmpfs over /tmp, which is never taken from the host. The task's directory stays in reach as the working directory.
const (
	site       = "/tmp"
	rootInSite = "/run/dc/root"
	root       = site + rootInSite
)

// own are the directories that a task does not get from the host.
var own = []string{"dc", "dev", "proc", "run", "sys", "tmp"}

// A builder makes a root. After its first error it does nothing.
type builder struct{ err error }

func (b *builder) do(what, path string, step func() error) {
	if b.err != nil {
		return
	}
	if err := step(); err != nil {
		b.err = fmt.Errorf("sandbox: %s %s: %v", what, strings.TrimPrefix(path, root), err)
	}
}

func (b *builder) mkdir(mode uint32, paths ...string) {
	for _, path := range paths {
		b.do("mkdir", path, func() error { return unix.Mkdir(path, mode) })
	}
}

func (b *builder) mount(source, path, kind string, flags uintptr, options string) {
	b.do("mount", path, func() error { return unix.Mount(source, path, kind, flags, options) })
}

func (b *builder) bind(source, path string) { b.mount(source, path, "", unix.MS_BIND|unix.MS_REC, "") }

// bindUnmounted is bind for a source that may be an automount point, such as systemd's /boot. mount(2) would wait for
// its automounter, whose mount never reaches this namespace.
func bindUnmounted(source, path string) error {
	const flags = unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC | unix.AT_RECURSIVE | unix.AT_NO_AUTOMOUNT
	mount, err := unix.OpenTree(unix.AT_FDCWD, source, flags)
	if err != nil {
		return err
	}
	defer unix.Close(mount)
	return unix.MoveMount(mount, "", unix.AT_FDCWD, path, unix.MOVE_MOUNT_F_EMPTY_PATH)
}

func (b *builder) link(target, path string) {
	b.do("link", path, func() error { return unix.Symlink(target, path) })
}

// isolate makes the root of this process, which has new namespaces, the sandbox.
func (s *shim) isolate() error {
	unix.Umask(0)
	defer unix.Umask(0o022)
	b := &builder{}
	b.mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
	programs, devices := b.openPrograms(s), b.openDevices(s)
	b.mount("dc", site, "tmpfs", unix.MS_NOSUID, "mode=755")
	b.mkdir(0o755, site+"/run", site+"/run/dc", root, site+"/proc")
	b.bind(root, root)
	devices.layerHost()
	b.host(s)
	b.follow(s)
	b.devices(s.GPUs)
	if s.Nested {
		b.fuseDevice()
	}
	b.mkdir(0o755, root+filepath.Dir(WorkPath), root+WorkPath, root+bundlePath)
	devices.prepare(s)
	b.resolver(s)
	b.hide(s)
	b.do("bind", SyslogPath, s.listenSyslog)
	b.link("../..", root+rootInSite) // a debugger has other mounts, so /proc shows it the task's paths with this prefix
	b.accounts(s)
	b.tempPoints(s)
	if s.HasSecrets {
		b.mkdir(0o755, root+SecretsPath)
	}
	if s.Slurm.Dcctl != "" {
		b.do("make", SlurmPath, func() error { return s.linkSlurm(root + SlurmPath) })
	}
	b.imageSteps(s)
	for inside, from := range programs {
		b.do("provide", inside, func() error { return provideProgram(from, inside) })
	}
	if alias := s.Slurm.TreeAlias; alias != "" {
		s.Volumes = append(s.Volumes, Volume{Target: alias, Dir: true})
	}
	b.scratchDirs(s)
	b.programImages(s)
	s.points = b.mountPoints(s)
	points := slices.Concat(s.points, b.programPoints(s))
	b.do("make read-only", "/", func() error {
		return unix.MountSetattr(unix.AT_FDCWD, site, unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: follow.Restrictions})
	})
	b.do("allow devices in", "/dev", func() error {
		return unix.MountSetattr(unix.AT_FDCWD, root, 0, &unix.MountAttr{Attr_clr: unix.MOUNT_ATTR_NODEV})
	})
	b.private(s)
	b.temps(s, points)
	devices.finish(s)
	b.programTempPoints(s)
	b.volumes(s, s.points)
	if s.Runtime != nil {
		b.bundle(&s.Brief)
		if b.pivot(root); b.err != nil {
			return b.err
		}
		return s.prepareImage()
	}
	if b.procfs(s); s.Nested {
		b.pivot(root)
	} else {
		b.chroot(s)
	}
	b.do("chdir", WorkPath, func() error { return unix.Chdir(WorkPath) })
	b.startFollowing(s, slices.Concat(points, devices.points))
	if b.err == nil {
		s.keepCovers()
	}
	return b.err
}

// chroot enters the root from the site. A process whose root is not its namespace's cannot make user namespaces
// (clone(2)). A filter cannot see the flags of clone3, which the forker needs.
func (b *builder) chroot(s *shim) {
	if s.twoStages() { // for the maps of the user namespace
		b.mount("proc", site+"/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "")
	}
	b.pivot(site)
	if s.twoStages() { // the forker's thread keeps this root, and so may make one; its children change theirs
		b.do("unshare", "the root", s.forker.keepRoot)
	}
	b.do("chroot", "", func() error { return unix.Chroot(rootInSite) })
}

func (b *builder) pivot(to string) {
	b.do("chdir", to, func() error { return unix.Chdir(to) })
	b.do("pivot", to, func() error { return unix.PivotRoot(".", ".") })
	b.do("leave", "the host's root", func() error { return unix.Unmount(".", unix.MNT_DETACH) })
}

// host brings in the host's tree.
func (b *builder) host(s *shim) {
	var entries []fs.DirEntry
	b.do("list", "/", func() (err error) { entries, err = os.ReadDir("/"); return err })
	for _, e := range entries {
		switch path := "/" + e.Name(); {
		case slices.Contains(own, e.Name()) || e.Name() == "lost+found":
		case path == etcPath && s.ownsEtc():
		case e.IsDir():
			b.mkdir(0o755, root+path)
			b.do("mount", path, func() error { return bindUnmounted(path, root+path) })
		case e.Type() == fs.ModeSymlink:
			target, _ := os.Readlink(path)
			b.link(target, root+path)
		}
	}
	for _, name := range own {
		b.mkdir(0o755, root+"/"+name)
	}
	if s.Runtime != nil && s.CgroupView == nil { // it wants to see cgroups; that it cannot write to them keeps the task in ours
		b.bind("/sys", root+"/sys")
	} else if s.PrivateNetwork { // the host's would list the host's interfaces
		b.mount("sysfs", root+"/sys", "sysfs", unix.MS_NOEXEC, "")
	} else {
		b.mount("/sys", root+"/sys", "", unix.MS_BIND, "")
	}
	// Recent versions of crun ignore a container's AppArmor profile unless this directory exists.
	const appArmor = "/sys/kernel/security/apparmor"
	if s.Runtime != nil && unix.Access(appArmor, unix.F_OK) == nil {
		b.mount("dc", root+filepath.Dir(appArmor), "tmpfs", unix.MS_NOEXEC, "mode=755")
		b.mkdir(0o755, root+appArmor)
	}
	b.cgroups(s.CgroupView)
}

// hide takes the node's own directory and all mounts of /dc out of the host's tree.
func (b *builder) hide(s *shim) {
	b.do("hide", "mounts of /dc", hideTrees)
	if _, err := os.Lstat(root + s.Hide); s.Hide != "" && err == nil {
		mode := "mode=0"
		if within(s.Slurm.TreeAlias, s.Hide) { // the way there leads through this empty directory
			mode = "mode=111"
		}
		b.mount("dc", root+s.Hide, "tmpfs", 0, mode)
	}
}

func hideTrees() error {
	table, err := mounttable.Read()
	for _, m := range table {
		path := m.Mountpoint
		if m.FSType != follow.TreeType || !strings.HasPrefix(path, root+"/") {
			continue
		}
		if err := unix.Unmount(path, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil && err != unix.ENOENT && err != unix.EINVAL { // else nothing reaches it
			return err
		}
	}
	return err
}

// GPUDevices lists the device files that a task with a GPU gets.
func GPUDevices() (paths []string) {
	for _, pattern := range []string{"/dev/nvidia*", "/dev/kfd", "/dev/dri/render*"} {
		found, _ := filepath.Glob(pattern)
		paths = append(paths, found...)
	}
	return paths
}

func (b *builder) devices(gpus bool) {
	paths := []string{"/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty"}
	if b.mkdir(0o755, root+"/dev/shm", root+"/dev/mqueue", root+"/dev/pts"); gpus {
		b.mkdir(0o755, root+"/dev/dri")
		paths = append(paths, GPUDevices()...)
	}
	for _, path := range paths {
		if st := (unix.Stat_t{}); unix.Stat(path, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFCHR {
			b.do("mknod", path, func() error { return unix.Mknod(root+path, unix.S_IFCHR|0o666, int(st.Rdev)) })
		}
	}
	for name, target := range map[string]string{"fd": "/proc/self/fd", "stdin": "fd/0", "stdout": "fd/1", "stderr": "fd/2", "ptmx": "pts/ptmx"} {
		b.link(target, root+"/dev/"+name)
	}
}

// TempDir, in a task's directory, is its /tmp.
const TempDir = "tmp"

// private mounts what the task may write to.
func (b *builder) private(s *shim) {
	b.mkdir(tempMode, s.scratch(TempDir))
	b.bind(s.scratch(TempDir), root+"/tmp")
	b.bind(s.scratch(WorkDir), root+WorkPath)
	if s.HasSecrets {
		b.secrets(s)
	}
	var shmSize string
	if s.ShmBytes > 0 {
		shmSize = fmt.Sprint("size=", s.ShmBytes)
	}
	b.mount("shm", root+"/dev/shm", "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, shmSize)
	_ = unix.Mount("mqueue", root+"/dev/mqueue", "mqueue", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "") // not every kernel has them
	b.mount("devpts", root+"/dev/pts", "devpts", unix.MS_NOSUID|unix.MS_NOEXEC, "newinstance,ptmxmode=0666")
	if s.RootID != 0 { // sticky directories that the task's root owns, as on any machine
		for _, dir := range []string{root + "/tmp", root + "/dev/shm"} {
			b.do("chown", dir, func() error { return unix.Chown(dir, int(s.RootID), int(s.RootID)) })
		}
	}
	if s.Tree {
		b.do("mount", TreePath, func() error {
			defer unix.Close(mountFD)
			return unix.MoveMount(mountFD, "", unix.AT_FDCWD, root+TreePath, unix.MOVE_MOUNT_F_EMPTY_PATH)
		})
	}
}

// bundle lays an overlay on an image, for the runtime to find.
func (b *builder) bundle(s *Brief) {
	b.mkdir(0o755, BundleDir+"/rootfs")
	b.overlay(s, s.Image, s.scratch(BundleDir), BundleDir+"/rootfs")
	b.bind(BundleDir, root+bundlePath)
	b.mount("proc", root+"/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "")
}

// overlay mounts an image at a point, with its changes in the directory layers.
func (b *builder) overlay(s *Brief, image, layers, point string) {
	b.mkdir(0o755, layers+"/upper", layers+"/work")
	b.do("chown", "/", func() error { return unix.Chown(layers+"/upper", int(s.RootID), int(s.RootID)) })
	// Without volatile, its end syncs the whole disk.
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s/upper,workdir=%[2]s/work,volatile", image, layers)
	flags := uintptr(unix.MS_NOSUID | unix.MS_NODEV)
	if s.Docker != nil && s.HasRange() { // all its files have ids of the range
		flags = unix.MS_NODEV
	}
	b.mount("overlay", point, "overlay", flags, options)
}
