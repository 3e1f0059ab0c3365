package shim

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/imagestep"
)

// This file gives each program of a task its files (docs/design/sidecars.md#files).

// scratchMode has no sticky bit, as in Kubernetes: one program may replace what another has written.
const scratchMode = 0o777

// scratchDirs makes the sources of the volumes that are scratch directories.
func (b *builder) scratchDirs(s *shim) {
	for i := range s.Volumes {
		v := &s.Volumes[i]
		if !v.Scratch {
			continue
		}
		v.OnDisk = s.scratch(ScratchDir) + "/" + strconv.Itoa(i)
		b.do("make the scratch directory", v.Target, func() error {
			return cmp.Or(os.MkdirAll(s.scratch(ScratchDir), 0o700), os.Mkdir(v.OnDisk, scratchMode), s.give(v.OnDisk))
		})
	}
}

// programImages keeps the images of programs in reach, and a directory for the changes to each. So a sidecar can be
// started again without the daemon.
func (b *builder) programImages(s *shim) {
	for _, p := range s.Further {
		if p.Image == "" {
			continue
		}
		dir, layers := ProgramBundle(p.Name), s.scratch(BundleDir)+"/layers."+p.Name
		b.mkdir(0o755, dir+lowerInSite, dir+layersInSite, dir+"/rootfs", layers)
		b.bind(p.Image, dir+lowerInSite)
		b.bind(layers, dir+layersInSite)
	}
	if s.Runtime == nil && slices.ContainsFunc(s.Further, func(p Program) bool { return p.Image != "" }) {
		b.do("chmod", BundleDir, func() error { return unix.Chmod(BundleDir, 0o700) })
		b.bind(BundleDir, root+bundlePath)
	}
}

// rearranges tells whether a program without an image has the volumes at paths of its own.
func (p *Program) rearranges() bool { return p.OwnVolumes && p.Image == "" }

// programPoints is mountPoints for such programs.
func (b *builder) programPoints(s *shim) (all []string) {
	if s.supervisor == nil {
		return nil
	}
	for _, p := range s.supervisor.programs {
		if p.rearranges() && b.err == nil {
			p.points, b.err = ResolveTargets(root, p.Volumes)
			for i, point := range p.points {
				if s.tempOf(point) == "" {
					b.do("make a mount point for", point, func() error { return p.makePoint(point, p.Volumes[i].Dir) })
				}
			}
			all = append(all, p.points...)
		}
	}
	return all
}

// makePoint puts an empty file in the place of an existing one, so the original is mounted on that again.
func (p *supervised) makePoint(point string, isDir bool) error {
	original, err := openInRoot(point, unix.O_PATH)
	if err != nil {
		return makePoint(point, isDir)
	}
	defer unix.Close(original)
	if isDir || path.Dir(point) == "/" || within(point, "/run") { // it can serve as it is
		return nil
	}
	mount, err := unix.OpenTree(original, "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(mount)
	p.covered = append(p.covered, point)
	return cmp.Or(makePoint(point, false), attachInRoot(mount, 0, &unix.MountAttr{}, point))
}

// programTempPoints makes those of the points that are in temporary directories, before a volume covers one.
func (b *builder) programTempPoints(s *shim) {
	if s.supervisor == nil {
		return
	}
	for _, p := range s.supervisor.programs {
		for i, point := range p.points {
			if s.tempOf(point) != "" {
				b.do("make a mount point for", point, func() error { return createPath(root+point, p.Volumes[i].Dir) })
			}
		}
	}
}

// prepare builds the sandbox. Paths in it can be trusted until the first program starts.
func (v *supervisor) prepare() error {
	s := v.shim
	if err := s.prepare(); err != nil {
		return err
	}
	s.forker.reapAlways()
	if s.Contained && s.Runtime == nil {
		s.forker.openSharedDirs(s.points)
	}
	for _, p := range v.programs {
		if !p.rearranges() {
			continue
		}
		f := s.forker.sibling(&s.Brief)
		err := f.onThread(func() error { return s.rearrange(p) })
		if f.end(); err != nil {
			return fmt.Errorf("%s: %v", p.Title(), err)
		}
	}
	return nil
}

// rearrange makes the mount namespace of all runs of a program. It runs on a thread that ends afterwards.
func (s *shim) rearrange(p *supervised) error {
	b := &builder{}
	mounts := make([]int, len(p.Volumes))
	for i, v := range p.Volumes {
		b.do("copy the volume", v.Target, func() (err error) {
			mounts[i], err = cloneMount(imagestep.Mount{ReadOnly: v.ReadOnly}, unix.AT_FDCWD, s.points[v.Of])
			return err
		})
	}
	b.do("unshare", "the mounts", func() error { return unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS) })
	b.mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, "") // automounts are shared
	for _, point := range slices.Concat(s.points, p.covered) {
		b.do("unmount", point, func() error { return unix.Unmount(point, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) })
	}
	for i, point := range p.points {
		b.do("mount the volume", p.Volumes[i].Target, func() error {
			defer unix.Close(mounts[i])
			at, err := unix.Openat2(unix.AT_FDCWD, point,
				&unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
			if err != nil {
				return err
			}
			defer unix.Close(at)
			return unix.MoveMount(mounts[i], "", at, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
		})
	}
	b.do("open", "its mounts", func() (err error) {
		p.mounts, err = unix.Open("/proc/thread-self/ns/mnt", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		return err
	})
	return b.err
}

// enter gives the thread of a run the namespace that marks its processes, and its root.
func (in *instance) enter() error {
	if !in.Sandbox {
		return nil
	}
	return in.forker.onThread(func() (err error) {
		if err := unix.Unshare(unix.CLONE_NEWUTS); err != nil {
			return fmt.Errorf("unshare: %v", err)
		}
		if in.namespace, err = os.Readlink("/proc/thread-self/ns/uts"); err != nil {
			return err
		}
		switch {
		case in.Runtime != nil:
			return in.mountContainer()
		case in.Image != "":
			return in.enterStep()
		}
		return in.enterSandbox()
	})
}

// leave ends the thread of a run. The mounts of a step go with that.
func (in *instance) leave() {
	in.program.current.Store(nil)
	in.forker.end()
	if in.Runtime != nil {
		_ = unix.Unmount(in.bundle+"/rootfs", unix.MNT_DETACH) // it may never have been mounted
	}
}

// removeChanges frees what a run has written to its image. After the last run, that goes with the task's other files.
func (in *instance) removeChanges() {
	if in.layers != nil {
		_ = in.layers.RemoveAll(in.changes)
		in.layers.Close()
		in.layers = nil
	}
}

// mountContainer lays a new overlay on the image, for the runtime to find.
func (in *instance) mountContainer() error {
	b := &builder{}
	b.do("remove", "the runtime's state", func() error {
		return errors.Join(os.RemoveAll(in.bundle+"/state"), os.RemoveAll(in.bundle+"/log"))
	})
	b.do("open", layersInSite, func() (err error) {
		in.layers, err = os.OpenRoot(in.bundle + layersInSite)
		return err
	})
	in.changes = rand.Text()
	layers := in.bundle + layersInSite + "/" + in.changes
	b.mkdir(0o755, layers)
	b.overlay(in.Brief, in.bundle+lowerInSite, layers, in.bundle+"/rootfs")
	if b.err != nil {
		return b.err
	}
	return in.prepareRoot()
}

// enterStep builds the root of a program as that of a step of srun, with the task's own directories in it.
func (in *instance) enterStep() error {
	r := &stepRoot{Brief: in.Brief}
	defer func() { in.layers, in.changes = r.layers, r.changes }()
	var run imagestep.Run
	var sources, layers []int
	defer func() { closeAll(slices.Concat(sources, layers)) }()
	// The task's processes may have put a link in the way of a path, so each is opened with their rights.
	add := func(source string, m imagestep.Mount) error {
		return r.asUser(func() error {
			fd, err := unix.Open(source, unix.O_PATH|unix.O_CLOEXEC, 0)
			if err == nil {
				run.Mounts, sources = append(run.Mounts, m), append(sources, fd)
			}
			return err
		})
	}
	for _, name := range []string{TreePath, "/tmp", SecretsPath, ResolverPath, hostsPath} {
		m := imagestep.Mount{Target: name, Cover: within(name, etcPath)}
		if err := add(name, m); err != nil && err != unix.ENOENT {
			return fmt.Errorf("open %s: %v", name, err)
		}
	}
	for _, dir := range in.program.Tmpfs {
		run.Mounts = append(run.Mounts, imagestep.Mount{Target: dir, Tmpfs: true})
	}
	for _, v := range in.Volumes {
		if err := add(in.shim.points[v.Of], imagestep.Mount{Target: v.Target, ReadOnly: v.ReadOnly}); err != nil {
			return fmt.Errorf("volume %s: %v", v.Target, err)
		}
	}
	for _, dir := range []string{lowerInSite, layersInSite} {
		fd, err := cloneWritable(in.bundle + dir)
		if err != nil {
			return fmt.Errorf("its image: %v", err)
		}
		layers = append(layers, fd)
	}
	in.forker.inImage, in.forker.ownRoot, in.forker.dir = true, true, in.program.Dir
	return r.build(&run, sources, layers)
}

// enterSandbox gives the thread the root that the command's has, with the program's volumes.
func (in *instance) enterSandbox() error {
	b, mounts := &builder{}, in.program.mounts
	if mounts == 0 {
		b.do("open", "its mounts", func() (err error) {
			mounts, err = unix.Open("/proc/thread-self/ns/mnt", unix.O_RDONLY|unix.O_CLOEXEC, 0)
			return err
		})
		if b.err == nil {
			defer unix.Close(mounts)
		}
	} else {
		in.forker.ownRoot, in.forker.follower = true, nil
	}
	b.do("unshare", "the root", func() error { return unix.Unshare(unix.CLONE_FS) })
	b.do("enter", "its mounts", func() error { return unix.Setns(mounts, unix.CLONE_NEWNS) })
	if !in.twoStages() { // or else the children change their root and directory
		if !in.Nested {
			b.do("chroot", "", func() error { return unix.Chroot(rootInSite) })
		}
		b.do("chdir", WorkPath, func() error { return unix.Chdir(WorkPath) })
	}
	if b.err == nil && in.NestingProfile != "" {
		return enterProfile(in.NestingProfile)
	}
	return b.err
}
