package shim

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"golang.org/x/sys/unix"
)

// This file has what the forker does for a task of several programs.

var errThreadEnded = errors.New("the program has ended")

// sibling starts another thread that forks into the task's cgroups. f reaps its children.
func (f *forker) sibling(b *Brief) *forker {
	other := &forker{
		brief: b, calls: make(chan func()), gone: make(chan struct{}), reaper: f,
		cgroup: f.cgroup, old: f.old, follower: f.follower, sharedDirs: f.sharedDirs,
	}
	go other.serve()
	return other
}

// end lets the thread of a sibling exit, at which the kernel kills the children that it still has.
func (f *forker) end() { close(f.gone) }

// reapAlways reaps in the background, since programs start and end independently of each other.
func (f *forker) reapAlways() {
	f.forked = make(chan struct{}, 1)
	go func() {
		for range f.forked {
			f.reap(lastChild)
		}
	}()
}

// openSharedDirs opens the directories in which programs may reach each other's sockets. Each run has a Landlock
// domain of its own, which would otherwise allow only the sockets that it has made itself.
func (f *forker) openSharedDirs(volumes []string) {
	for _, dir := range slices.Concat([]string{"/tmp", "/dev/shm", WorkPath}, volumes) {
		if fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0); err == nil { // or it is a file
			f.sharedDirs = append(f.sharedDirs, fd)
		}
	}
}

// findInRoot is find for a thread whose children have another root than the shim. It runs on that thread.
func (f *forker) findInRoot(name string) (string, error) {
	dir := "/"
	if f.brief.twoStages() && !f.brief.Nested {
		dir = rootInSite
	}
	top, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", err
	}
	defer unix.Close(top)
	const resolve = unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS
	how := &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: resolve}
	for _, path := range candidates(name, f.brief.Env) {
		if path == name {
			return name, nil
		}
		fd, err := unix.Openat2(top, path, how)
		for err == unix.EAGAIN { // after any rename or mount on the machine, if a link has ".."
			fd, err = unix.Openat2(top, path, how)
		}
		if err != nil {
			continue
		}
		var st unix.Stat_t
		err = errors.Join(unix.Fstat(fd, &st), unix.Close(fd))
		if err == nil && st.Mode&unix.S_IFMT == unix.S_IFREG && st.Mode&0o111 != 0 {
			return path, nil
		}
	}
	return "", fmt.Errorf("%s: command not found: %w in PATH", name, fs.ErrNotExist)
}
