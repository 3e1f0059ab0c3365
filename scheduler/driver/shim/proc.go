package shim

import (
	"io/fs"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// IsHostRoot tells whether the task's processes have the host's uid 0.
func (b *Brief) IsHostRoot() bool { return b.UID == 0 && b.RootID == 0 }

// procfs mounts the sandbox's /proc, in which a process may write its own files. The kernel keeps all others from
// everybody but the host's root, who needs no capability to write or chmod them. For root they become read-only.
func (b *builder) procfs(s *shim) {
	const path = root + "/proc"
	b.mount("proc", path, "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "")
	if !s.IsHostRoot() {
		return
	}
	var entries []fs.DirEntry
	b.do("list", path, func() (err error) { entries, err = os.ReadDir(path); return err })
	for _, e := range entries {
		if pid, _ := strconv.Atoi(e.Name()); pid <= 1 && e.Type() != fs.ModeSymlink { // 1 is the shim
			b.mount(path+"/"+e.Name(), path+"/"+e.Name(), "", unix.MS_BIND, "")
		}
	}
	b.do("make read-only", path, func() error {
		return unix.MountSetattr(unix.AT_FDCWD, path, unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
	})
	b.do("make writable", path, func() error {
		return unix.MountSetattr(unix.AT_FDCWD, path, 0, &unix.MountAttr{Attr_clr: unix.MOUNT_ATTR_RDONLY})
	})
}
