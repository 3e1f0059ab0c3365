package driver

import (
	"cmp"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/autofs"
	"missingos/scheduler/driver/internal/follow"
	"missingos/scheduler/driver/internal/mounttable"
	"missingos/scheduler/driver/shim"
)

// bootDirs are automount points on most machines with systemd. No task needs them.
var bootDirs = []string{"/boot", "/efi"}

// followed gives Config.FollowMounts as the table of mounts names them. One that does not exist yet stays as it is.
// It does not call stat, which would hang with the server of such a directory.
func (d *Driver) followed() (dirs []string) {
	for _, dir := range d.cfg.FollowMounts {
		if fd, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0); err == nil {
			real, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", fd))
			dir = cmp.Or(real, dir)
			_ = unix.Close(fd)
		}
		dirs = append(dirs, dir)
	}
	return dirs
}

// UnfollowedAutomounts lists the host's automount points that tasks see, and that do not work for them.
func (d *Driver) UnfollowedAutomounts() (points []string) {
	table, _ := mounttable.Read() // without /proc there are no sandboxes
	for _, m := range table {
		if d.sandbox && m.FSType == autofs.FSType && shim.CanFollow(m.Mountpoint) {
			points = append(points, m.Mountpoint)
		}
	}
	return outermostBeside(points, slices.Concat(d.followed(), bootDirs))
}

// outermostBeside returns the points that lie neither in another of them nor in one of dirs, in order.
func outermostBeside(points, dirs []string) (left []string) {
	for _, point := range slices.Sorted(slices.Values(points)) {
		if !slices.ContainsFunc(dirs, func(dir string) bool { return follow.Within(point, dir) }) {
			left, dirs = append(left, point), append(dirs, point)
		}
	}
	return left
}
