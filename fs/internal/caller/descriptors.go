package caller

import (
	"bytes"
	"context"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/lazyregexp"
)

// A Descriptor is what proc_pid_fdinfo(5) says of an open file.
type Descriptor struct {
	Inode    uint64 // 0 before Linux 5.14
	Flags    uint32
	Position int64
}

// DescriptorOf returns one descriptor of a thread.
func DescriptorOf(thread, fd uint32) (_ Descriptor, known bool) {
	return readDescriptor(unix.AT_FDCWD, path(thread, "fdinfo/"+decimal(fd)))
}

// HasDescriptor tells whether a thread has a descriptor that matches. The search stops when ctx ends.
//
// It reads fdinfo, which unlike stat(2) of /proc/PID/fd/N sends no request to this mount. A server has thousands of
// descriptors, so it makes only three or four system calls for each, where package os would make ten.
func HasDescriptor(ctx context.Context, thread uint32, matches func(Descriptor) bool) Answer {
	var threads unix.Stat_t // has two links, and one for each
	several := unix.Stat(path(thread, "task"), &threads) == nil && threads.Nlink > 3
	return hasDescriptor(ctx, thread, several, matches)
}

// PollerHasDescriptor is [HasDescriptor] for a thread that waits for the answer to a POLL.
func PollerHasDescriptor(thread uint32, matches func(Descriptor) bool) Answer {
	return hasDescriptor(context.Background(), thread, true, matches)
}

// hasDescriptor does not read the fdinfo of an epoll instance if the process may be polling. That would wait for its
// POLL to this mount, and not even SIGKILL would end the wait. But the link that identifies one can wait for execve(2),
// and so for a flush. A process in that call has one thread.
func hasDescriptor(ctx context.Context, thread uint32, mayPoll bool, matches func(Descriptor) bool) Answer {
	dir, err := unix.Open(path(thread, "fdinfo"), unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return Unknown
	}
	defer unix.Close(dir)
	var names []string
	for entries := make([]byte, 2048); ctx.Err() == nil; {
		n, err := unix.ReadDirent(dir, entries)
		if err != nil || n == 0 {
			return answer(false, err == nil)
		}
		_, _, names = unix.ParseDirent(entries[:n], -1, names[:0])
		for _, name := range names {
			d, ok := Descriptor{}, true
			if !mayPoll || !isEpoll(dir, name) {
				d, ok = readDescriptor(dir, name)
			}
			if ok && matches(d) {
				return Yes
			}
		}
	}
	return Unknown
}

func isEpoll(dir int, name string) bool {
	const link = "anon_inode:[eventpoll]"
	var text [len(link)]byte
	_, err := unix.Readlinkat(dir, "../fd/"+name, text[:])
	return err == nil && string(text[:]) == link
}

func readDescriptor(dir int, name string) (Descriptor, bool) {
	fd, err := unix.Openat(dir, name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return Descriptor{}, false
	}
	defer unix.Close(fd)
	var info [128]byte // enough for the four lines that every file has first
	n, err := unix.Read(fd, info[:])
	return parseDescriptor(info[:max(n, 0)]), err == nil
}

func parseDescriptor(info []byte) (d Descriptor) {
	for line := range bytes.Lines(info) {
		switch name, value, _ := bytes.Cut(bytes.TrimSpace(line), []byte(":\t")); string(name) {
		case "pos":
			d.Position, _ = strconv.ParseInt(string(value), 10, 64)
		case "flags":
			flags, _ := strconv.ParseUint(string(value), 8, 32)
			d.Flags = uint32(flags)
		case "ino":
			d.Inode, _ = strconv.ParseUint(string(value), 10, 64)
			return d
		}
	}
	return d
}

// OpenPath finds a path that matches and under which a thread has an inode open. The result is the path that the thread
// uses, which may have another root. Before Linux 5.14 any inode counts.
func OpenPath(thread uint32, inode uint64, matches func(path string) bool) (string, Answer) {
	fds, err := listIDs(path(thread, "fd"))
	if err != nil {
		return "", Unknown
	}
	slices.Sort(fds)
	for _, fd := range fds {
		target, _ := os.Readlink(path(thread, "fd/"+decimal(fd)))
		target = strings.TrimSuffix(target, " (deleted)") // also after a lookup that has failed
		if !matches(target) {
			continue
		}
		if d, known := DescriptorOf(thread, fd); known && (d.Inode == 0 || d.Inode == inode) {
			root, _ := os.Readlink(path(thread, "root"))
			return strings.TrimPrefix(target, strings.TrimSuffix(root, "/")), Yes
		}
	}
	return "", No
}

// WatchedInodes lists the inodes, of any file system, that inotify(7) watches. It passes over processes that end
// meanwhile, or that the daemon may not inspect.
func WatchedInodes() (inodes []uint64, known bool) {
	deadline := time.Now().Add(watchesTimeout)
	for _, process := range Processes() {
		fds, _ := listIDs(path(process, "fd"))
		for _, fd := range fds {
			if time.Now().After(deadline) {
				return nil, false
			}
			if target, _ := os.Readlink(path(process, "fd/"+decimal(fd))); target == "anon_inode:inotify" {
				info, _ := read(process, "fdinfo/"+decimal(fd))
				inodes = append(inodes, parseWatches(info)...)
			}
		}
	}
	return inodes, true
}

var watchLine = lazyregexp.New(`(?m)^inotify wd:\w+ ino:(\w+)`)

func parseWatches(info string) (inodes []uint64) {
	for _, watch := range watchLine.FindAllStringSubmatch(info, -1) {
		if inode, err := strconv.ParseUint(watch[1], 16, 64); err == nil {
			inodes = append(inodes, inode)
		}
	}
	return inodes
}
