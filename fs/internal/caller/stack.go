package caller

import (
	"os"
	"slices"
	"strings"
)

// The functions of the kernel between a call and its GETATTR. A compiler may leave any of them out.
var askingForAttributes = []string{
	"request_wait_answer", "inode_permission", "xattr_permission", "may_setattr",
	"may_create", "may_create_dentry", "may_delete", "may_delete_dentry",
}

// The functions that are called with a directory locked, after all names of the call have been resolved.
var afterTheWalk = []string{
	"vfs_create", "vfs_link", "vfs_mkdir", "vfs_mknod", "vfs_rename", "vfs_rmdir", "vfs_symlink", "vfs_unlink",
	"vfs_setxattr", "__vfs_setxattr_locked", "vfs_removexattr", "__vfs_removexattr_locked",
	"iterate_dir", "notify_change",
}

// SeesStacks tells whether this process can read the kernel stacks of threads, which needs root.
func SeesStacks() bool {
	_, err := os.ReadFile("/proc/self/stack")
	return err == nil
}

// HasWalked tells whether a thread that waits for a directory's attributes has resolved the names of its call, or is
// still following a path. Its kernel stack shows that for any caller, also for a 32-bit program or a worker of
// io_uring. Any other function there, such as one of a stacked filesystem, makes the answer unknown.
func HasWalked(thread uint32) Answer {
	stack, _ := read(thread, "stack")
	return hasWalked(stack)
}

func hasWalked(stack string) Answer {
	for frame := range strings.Lines(stack) { // such as "[<0>] link_path_walk.part.0+0x13f/0x2c0"
		_, function, _ := strings.Cut(frame, " ")
		function, _, _ = strings.Cut(function, "+")
		function, _, _ = strings.Cut(function, ".")
		ofFUSE := strings.HasPrefix(strings.TrimLeft(function, "_"), "fuse_")
		if !ofFUSE && !slices.Contains(askingForAttributes, function) {
			walked := slices.Contains(afterTheWalk, function)
			return answer(walked, walked || function == "link_path_walk")
		}
	}
	return Unknown
}
