package follow

import (
	"cmp"
	"errors"
	"runtime"
	"slices"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/mounttable"
)

// A host is a descriptor of the daemon's mount namespace.
type host int

// run calls f on a thread that has joined the namespace, and ends with it.
func (h host) run(f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() { // the first thread never ends, and /proc shows its root as the shim's
			defer runtime.UnlockOSThread()
			done <- h.run(f)
			return
		}
		err := cmp.Or(unix.Unshare(unix.CLONE_FS), unix.Setns(int(h), unix.CLONE_NEWNS))
		if err == nil {
			err = f()
		}
		done <- err
	}()
	return <-done
}

// table lists the host's mounts, each after those above it.
func (h host) table() (table []*mountinfo.Info, _ error) {
	err := h.run(func() (err error) { table, err = mounttable.ReadThread(); return err })
	slices.SortStableFunc(table, func(a, b *mountinfo.Info) int { return len(a.Mountpoint) - len(b.Mountpoint) })
	return table, err
}

// open follows no symbolic link, since a user of the host could put one in the way. Without O_DIRECTORY, it causes no
// automount at the path itself.
func open(dir int, path string, flags uint64) (int, error) {
	how := &unix.OpenHow{Flags: flags | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS}
	if dir != unix.AT_FDCWD {
		how.Resolve |= unix.RESOLVE_IN_ROOT
	}
	return unix.Openat2(dir, path, how)
}

// mountID asks no filesystem, which may be hanging or closed to root.
func mountID(fd int) (int, error) {
	var st unix.Statx_t
	err := unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC|unix.AT_NO_AUTOMOUNT, 0, &st)
	return int(st.Mnt_id), err
}

var errCovered = errors.New("another mount has taken its place")

// openMount runs on the host's thread. It returns what is at m's point, and the entry of that. The kernel uses the id
// of a mount again, but not while that is open, so the table is read last.
func openMount(m *mountinfo.Info) (fd int, found *mountinfo.Info, err error) {
	if fd, err = open(unix.AT_FDCWD, m.Mountpoint, unix.O_PATH); err != nil {
		return 0, nil, err
	}
	id, err := mountID(fd)
	table, tableErr := mounttable.ReadThread()
	i := slices.IndexFunc(table, func(now *mountinfo.Info) bool { return now.ID == id })
	if err = cmp.Or(err, tableErr); err != nil || i < 0 {
		_ = unix.Close(fd)
		return 0, nil, cmp.Or(err, errCovered)
	}
	return fd, table[i], nil
}

// clone returns a restricted copy of one mount, without those below it, and a descriptor of the original.
func (h host) clone(m *mountinfo.Info) (mount, original int, _ error) {
	err := h.run(func() (err error) {
		var found *mountinfo.Info
		if original, found, err = openMount(m); err != nil {
			return err
		}
		if err = errCovered; keyOf(found) == keyOf(m) {
			const flags = unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC | unix.AT_EMPTY_PATH | unix.AT_NO_AUTOMOUNT
			mount, err = unix.OpenTree(original, "", flags)
		}
		if err != nil {
			_ = unix.Close(original)
		}
		return err
	})
	if err != nil {
		return 0, 0, err
	}
	attr := &unix.MountAttr{Attr_set: Restrictions, Propagation: unix.MS_PRIVATE}
	if err := unix.MountSetattr(mount, "", unix.AT_EMPTY_PATH, attr); err != nil {
		_, _ = unix.Close(mount), unix.Close(original)
		return 0, 0, err
	}
	return mount, original, nil
}

// watch returns a function that blocks until the host's mounts have changed since its last call, or since this one.
func (h host) watch() (await func() error, _ error) {
	var table int
	err := h.run(func() (err error) {
		table, err = unix.Open(mounttable.ThreadFile, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		return err
	})
	return func() (err error) {
		for err = unix.EINTR; err == unix.EINTR; {
			_, err = unix.Poll([]unix.PollFd{{Fd: int32(table), Events: unix.POLLPRI}}, -1)
		}
		return err
	}, err
}
