package shim

import (
	"fmt"
	"slices"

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
