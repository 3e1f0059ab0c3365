package shim

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/mounttable"
)

// This file runs the hooks of a task without an image. They are the host's root, which is safe because they get nothing
// that a user has chosen: the sandbox has no /dc, volumes or files of the task yet, and they see none of its variables.

// layeredDirs have the programs, libraries and settings that hooks and mounts add to.
var layeredDirs = []string{"/bin", "/etc", "/lib", "/lib32", "/lib64", "/opt", "/sbin", "/usr"}

const (
	hookBundle = site + "/hooks"
	// maxHookOutput is how many of the last bytes that a failed hook has written are shown.
	maxHookOutput = 200
)

func isLayered(p string) bool {
	return slices.ContainsFunc(layeredDirs, func(dir string) bool { return within(p, dir) })
}

// layer covers a directory of the host, in the shim's own namespace, with an overlay whose changes stay in memory. The
// mounts in it, which an overlay does not show, are put back read-only.
func layer(dir string) error {
	points, err := mountsBelow(dir)
	if err != nil {
		return err
	}
	var mounts []int
	defer func() { closeAll(mounts) }()
	for _, point := range points {
		const flags = unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC | unix.AT_RECURSIVE | unix.AT_NO_AUTOMOUNT
		mount, err := unix.OpenTree(unix.AT_FDCWD, point, flags)
		if err != nil {
			return fmt.Errorf("%s: %v", point, err)
		}
		mounts = append(mounts, mount)
	}
	upper, work := site+"/layers"+dir+"/upper", site+"/layers"+dir+"/work"
	err = errors.Join(os.MkdirAll(upper, 0o755), os.MkdirAll(work, 0o755),
		unix.Mount("overlay", dir, "overlay", 0, fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s", dir, upper, work)))
	for i, mount := range mounts {
		err = errors.Join(err, unix.MountSetattr(mount, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, readOnly()),
			unix.MoveMount(mount, "", unix.AT_FDCWD, points[i], unix.MOVE_MOUNT_F_EMPTY_PATH))
	}
	return err
}

func readOnly() *unix.MountAttr { return &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY} }

// mountsBelow lists the mount points in a directory that lie in no other of them.
func mountsBelow(dir string) (outermost []string, _ error) {
	table, err := mounttable.Read()
	var points []string
	for _, m := range table {
		if m.Mountpoint != dir && within(m.Mountpoint, dir) {
			points = append(points, m.Mountpoint)
		}
	}
	for _, point := range slices.Sorted(slices.Values(points)) {
		if !slices.ContainsFunc(outermost, func(outer string) bool { return within(point, outer) }) {
			outermost = append(outermost, point)
		}
	}
	return outermost, err
}

// runHooks presents the sandbox as a container. What they write below its root does not reach the host.
func (d *deviceSetup) runHooks() {
	var entries []os.DirEntry
	d.do("list", "/", func() (err error) { entries, err = os.ReadDir(root); return err })
	for _, e := range entries {
		if dir := "/" + e.Name(); e.IsDir() && !isLayered(dir) && !HidesHostPath(dir) {
			d.do("make read-only", dir, func() error {
				if err := unix.MountSetattr(unix.AT_FDCWD, root+dir, unix.AT_RECURSIVE, readOnly()); err != unix.EINVAL {
					return err
				}
				return nil // it is no mount, so it was made for a mount point
			})
		}
	}
	config := specs.Spec{
		Version: specs.Version, Root: &specs.Root{Path: root}, Process: &specs.Process{Env: d.Env, Cwd: "/"},
	}
	d.mkdir(0o700, hookBundle)
	d.do("describe", "the root", func() error {
		text, err := json.Marshal(config)
		return errors.Join(err, os.WriteFile(hookBundle+"/config.json", text, 0o600))
	})
	// NVIDIA's hook covers a file of /proc, so that its library makes no device files, which a task cannot do anyway.
	// The task gets a new /proc, since a covered file would keep nested containers from mounting theirs.
	d.mount("proc", root+"/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "")
	defer d.do("unmount", "/proc", func() error { return unix.Unmount(root+"/proc", unix.MNT_DETACH) })
	defer unix.Umask(unix.Umask(0o022))
	for _, h := range d.Hooks.CreateContainer {
		d.do("run the hook", h.Args[0], func() error { return runHook(h) })
	}
}

func runHook(h specs.Hook) error {
	state, err := MemoryFile(specs.State{
		Version: specs.Version, ID: "task", Status: specs.StateCreating, Pid: os.Getpid(), Bundle: hookBundle,
	})
	if err != nil {
		return err
	}
	stdin := os.NewFile(uintptr(state), "state")
	defer stdin.Close()
	output, err := os.CreateTemp(hookBundle, "output")
	if err != nil {
		return err
	}
	defer output.Close()
	if within(h.Path, deviceMountsPath) {
		h.Path = root + h.Path
	}
	process, err := os.StartProcess(h.Path, h.Args, &os.ProcAttr{
		Dir: root, Env: h.Env, Files: []*os.File{stdin, output, output}, Sys: &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		return err
	}
	timeout := time.Duration(*h.Timeout) * time.Second
	timer := time.AfterFunc(timeout, func() { _ = process.Kill() })
	end, err := process.Wait()
	_ = unix.Kill(-1, unix.SIGKILL) // all that it has left; the shim is the first process of its pid namespace
	switch {
	case !timer.Stop():
		return fmt.Errorf("it took longer than %v", timeout)
	case err == nil && !end.Success():
		text, _ := os.ReadFile(output.Name())
		return fmt.Errorf("%v: %s", end, strings.Join(strings.Fields(string(text[max(0, len(text)-maxHookOutput):])), " "))
	}
	return err
}
