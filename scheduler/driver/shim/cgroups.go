package shim

import (
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// CgroupPath is where a sandbox has Brief.CgroupView.
const CgroupPath = "/sys/fs/cgroup"

// cgroups mounts the task's own cgroups. They become read-only with the rest of the root.
func (b *builder) cgroups(view map[string]string) {
	if len(view) > 0 && view["."] == "" {
		b.mount("cgroup", root+CgroupPath, "tmpfs", unix.MS_NOEXEC, "mode=755")
	}
	for name, source := range view {
		path := filepath.Join(root+CgroupPath, name)
		if name != "." {
			b.mkdir(0o755, path)
		}
		b.mount(source, path, "", unix.MS_BIND, "")
		if controllers := strings.Split(name, ","); len(controllers) > 1 {
			for _, c := range controllers {
				b.link(name, filepath.Join(root+CgroupPath, c))
			}
		}
	}
}
