package mounts

import (
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
)

// Inherited lists the descriptors of files in any tree that this process has from its parent, except 0 to 2.
func Inherited() (fds []int) {
	table, _ := caller.OwnMounts()
	trees := map[string]bool{}
	for _, m := range table {
		trees[strconv.Itoa(m.ID)] = entryOf(m).Ours()
	}
	entries, _ := os.ReadDir("/proc/self/fdinfo")
	for _, e := range entries {
		fd, _ := strconv.Atoi(e.Name())
		flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0)
		if fd <= unix.Stderr || err != nil || flags&unix.FD_CLOEXEC != 0 { // Go opens all with that flag
			continue
		}
		info, _ := os.ReadFile("/proc/self/fdinfo/" + e.Name())
		_, rest, _ := strings.Cut(string(info), "mnt_id:")
		if id, _, _ := strings.Cut(rest, "\n"); trees[strings.TrimSpace(id)] {
			fds = append(fds, fd)
		}
	}
	return fds
}
