package shim

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file has what differs for a task with Brief.Nested (docs/design/containment.md#nested-containers).

// nestingCalls are those of Denied that such a task may make. They work only in namespaces of its own.
var nestingCalls = []uint32{
	unix.SYS_CHROOT, unix.SYS_FSCONFIG, unix.SYS_FSMOUNT, unix.SYS_FSOPEN, unix.SYS_FSPICK, unix.SYS_MOUNT,
	unix.SYS_MOUNT_SETATTR, unix.SYS_MOVE_MOUNT, unix.SYS_OPEN_TREE, unix.SYS_PIVOT_ROOT, unix.SYS_SETDOMAINNAME,
	unix.SYS_SETHOSTNAME, unix.SYS_SETNS, unix.SYS_UMOUNT2, unix.SYS_UNSHARE,
}

// deniedCalls returns the numbers of the system calls that a task may not make.
func deniedCalls(nested bool) (numbers []uint32) {
	for _, call := range Denied {
		if !nested || !slices.Contains(nestingCalls, call.Number) {
			numbers = append(numbers, call.Number)
		}
	}
	return numbers
}

// fuseDevice lets containers mount their images without unpacking them.
func (b *builder) fuseDevice() {
	const path, major, minor = root + "/dev/fuse", 10, 229
	b.do("mknod", path, func() error { return unix.Mknod(path, unix.S_IFCHR|0o666, int(unix.Mkdev(major, minor))) })
}

// openUserNamespace opens the user namespace that the shim or the runtime has made for a process. The process may
// have moved on to one below that, where it would have the right to trace whatever joins it.
func openUserNamespace(pid int) (int, error) {
	var ours, above unix.Stat_t
	if err := unix.Stat("/proc/self/ns/user", &ours); err != nil {
		return -1, err
	}
	fd, err := unix.Open(fmt.Sprintf("/proc/%d/ns/user", pid), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	for err == nil {
		var parent int
		if parent, err = unix.IoctlRetInt(fd, unix.NS_GET_PARENT); err != nil {
			_ = unix.Close(fd)
			break
		}
		if unix.Fstat(parent, &above) == nil && above.Ino == ours.Ino {
			_ = unix.Close(parent)
			return fd, nil
		}
		_ = unix.Close(fd)
		fd = parent
	}
	return -1, err
}

// enterProfile puts this thread, and so all that it forks, under an AppArmor profile. The rest of the shim stays as it
// is. It must come before no_new_privs.
func enterProfile(name string) error {
	if err := os.WriteFile("/proc/thread-self/attr/apparmor/current", []byte("changeprofile "+name), 0); err != nil {
		return fmt.Errorf("enter the AppArmor profile %s: %v", name, errors.Unwrap(err))
	}
	return nil
}

// TrialsArgument is ProbeArgument for a shim that knows TryNestingArgument.
const TrialsArgument = "can-make-trials"

// TryNestingArgument makes the shim's program do what a container runtime does first, and print what has failed.
const TryNestingArgument = "try-nesting"

func tryNesting() int {
	stage := runInNamespaces
	if os.Getpid() == 1 {
		stage = mountInNamespaces
	}
	if err := stage(); err != nil {
		fmt.Println(err)
		return 1
	}
	return 0
}

func runInNamespaces() error {
	root := func(id int) []syscall.SysProcIDMap { return []syscall.SysProcIDMap{{HostID: id, Size: 1}} }
	child, err := os.StartProcess("/proc/self/exe", os.Args, &os.ProcAttr{
		Files: []*os.File{os.Stdin, os.Stdout, os.Stderr},
		Sys: &syscall.SysProcAttr{
			Cloneflags:  unix.CLONE_NEWUSER | unix.CLONE_NEWNS | unix.CLONE_NEWPID,
			UidMappings: root(os.Geteuid()), GidMappings: root(os.Getegid()),
		},
	})
	if err != nil {
		return fmt.Errorf("make a user namespace: %v", errors.Unwrap(err))
	}
	end, err := child.Wait()
	if err == nil && !end.Success() {
		return fmt.Errorf("(%v)", end) // after its own words
	}
	return err
}

func mountInNamespaces() error {
	const flags = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
	return cmp.Or(os.NewSyscallError("mount a tmpfs", unix.Mount("tmpfs", "/tmp", "tmpfs", flags, "")),
		os.NewSyscallError("mount /proc", unix.Mount("proc", "/proc", "proc", flags, "")),
		os.NewSyscallError("pivot_root", unix.PivotRoot("/tmp", "/tmp")))
}
