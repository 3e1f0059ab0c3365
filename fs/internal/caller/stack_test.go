package caller

import (
	"strings"
	"testing"
)

func stackOf(functions string) (stack string) {
	for function := range strings.FieldsSeq(functions) {
		stack += "[<0>] " + function + "+0x13f/0x2c0 [module]\n"
	}
	return stack
}

func TestOnlyAKnownStackShowsThatAWalkIsOver(t *testing.T) {
	const asks = "request_wait_answer __fuse_simple_request fuse_do_getattr fuse_permission inode_permission "
	for functions, want := range map[string]Answer{
		asks + "vfs_mknod unix_bind __sys_bind":                              Yes,
		asks + "may_delete.isra.0 vfs_unlink do_unlinkat io_unlinkat":        Yes,
		asks + "xattr_permission __vfs_setxattr_locked vfs_setxattr":         Yes,
		"request_wait_answer fuse_do_getattr fuse_readdir iterate_dir":       Yes,
		asks + "link_path_walk.part.0 path_parentat unix_bind":               No,
		asks + "lookup_one_common lookup_one ovl_remove_upper vfs_unlink":    Unknown,
		asks + "ovl_permission inode_permission may_delete vfs_unlink":       Unknown,
		"request_wait_answer fuse_do_getattr fuse_getattr vfs_getattr_nosec": Unknown,
		asks: Unknown,
	} {
		fakeProc(t, map[string]string{"1/stack": stackOf(functions)})
		check(t, functions, HasWalked(1), want)
	}
	check(t, "without a stack", HasWalked(2), Unknown)
}

func FuzzHasWalked(f *testing.F) {
	f.Add(stackOf("fuse_permission inode_permission vfs_mknod"))
	f.Add("[<0>] 0x0\n\n")
	f.Fuzz(func(t *testing.T, stack string) {
		if hasWalked(stackOf("link_path_walk")+stack) != No {
			t.Error("a thread that follows a path is taken to have ended that")
		}
		if hasWalked(stack) != hasWalked(stackOf("fuse_permission")+stack) {
			t.Error("a function of FUSE changes the answer")
		}
	})
}
