package caller

import (
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// The calls that use directories, by what they do with their locks. Those that only amd64 has go by their numbers.
var (
	walking = []int{
		unix.SYS_NEWFSTATAT, unix.SYS_STATX, unix.SYS_FSTAT, unix.SYS_FACCESSAT, unix.SYS_FACCESSAT2,
		unix.SYS_READLINKAT, unix.SYS_CHDIR, unix.SYS_FCHDIR, unix.SYS_EXECVE, unix.SYS_EXECVEAT, unix.SYS_STATFS,
		unix.SYS_GETXATTR, unix.SYS_LGETXATTR, unix.SYS_LISTXATTR, unix.SYS_LLISTXATTR, unix.SYS_INOTIFY_ADD_WATCH,
	}
	walkingOnAMD64 = []int{statOnAMD64, lstatOnAMD64, 21, 89} // and access, readlink

	changingNames = []int{
		unix.SYS_MKDIRAT, unix.SYS_MKNODAT, unix.SYS_UNLINKAT, unix.SYS_RENAMEAT, unix.SYS_RENAMEAT2, unix.SYS_LINKAT,
		unix.SYS_SYMLINKAT, unix.SYS_OPENAT2,
	}
	// rename, mkdir, rmdir, creat, link, unlink, symlink, mknod
	changingNamesOnAMD64 = []int{82, 83, 84, 85, 86, 87, 88, 133}

	usingNoName = []int{
		unix.SYS_GETDENTS64, unix.SYS_FSETXATTR, unix.SYS_FREMOVEXATTR, unix.SYS_FCHMOD, unix.SYS_FCHOWN,
	}
)

// isNative tells that the call is the thread's own, and that its number is one of this architecture. A 32-bit program
// has other numbers, and its stack below 4 GiB. A worker of io_uring shows the call of the thread that made it.
func (c Call) isNative() bool {
	const stackPointer = 6
	stack, _ := c.Argument(stackPointer)
	return len(c) == 9 && c[8] != "0x0" && stack >= 1<<32
}

func (c Call) isOneOf(numbers, onAMD64 []int) bool {
	return c.isNative() &&
		(slices.ContainsFunc(numbers, c.Is) || runtime.GOARCH == "amd64" && slices.ContainsFunc(onAMD64, c.Is))
}

// OnlyWalks tells whether the call follows a path and locks no directory while it asks for attributes.
func (c Call) OnlyWalks() bool {
	flags, opens := c.Opens()
	return c.isOneOf(walking, walkingOnAMD64) || opens && c.isNative() && flags&unix.O_CREAT == 0
}

// ChangesName tells whether the call may lock the directory that its path leads through last. The kernel repeats such
// a call once if it fails with ESTALE.
func (c Call) ChangesName() bool {
	flags, opens := c.Opens()
	return c.isOneOf(changingNames, changingNamesOnAMD64) || opens && c.isNative() && flags&unix.O_CREAT != 0
}

// UsesNoName tells whether the call may lock an open directory, and follows no path.
func (c Call) UsesNoName() bool {
	path, _ := c.Argument(1)
	return c.isOneOf(usingNoName, nil) || c.isNative() && c.Is(unix.SYS_UTIMENSAT) && path == 0 // futimens
}

func (c Call) String() string { return strings.Join(c, " ") }
