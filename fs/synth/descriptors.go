package synth

import (
	"bytes"
	"context"
	"strconv"

	"golang.org/x/sys/unix"
)

// A Descriptor is what proc_pid_fdinfo(5) says of an open file.
type Descriptor struct {
	Inode    uint64 // 0 before Linux 5.14
	Flags    uint32
	Position int64
}

// HasDescriptor reports whether a thread has a descriptor that matches. It is false for a process that is gone or that
// the daemon may not inspect, and once ctx has ended.
//
// It reads fdinfo, which unlike stat(2) of /proc/PID/fd/N sends no request to this mount. A server has thousands of
// descriptors, so it makes only three or four system calls for each, where package os would make ten.
func HasDescriptor(ctx context.Context, thread uint32, matches func(Descriptor) bool) bool {
	var threads unix.Stat_t // has two links, and one for each
	several := unix.Stat(procPath(thread, "task"), &threads) == nil && threads.Nlink > 3
	return hasDescriptor(ctx, thread, several, matches)
}

// hasDescriptor does not read the fdinfo of an epoll instance if the process may be polling. That would wait for its
// POLL to this mount, and not even SIGKILL would end the wait. But the link that identifies one can wait for execve(2),
// and so for a flush. A process in that call has one thread.
func hasDescriptor(ctx context.Context, thread uint32, mayPoll bool, matches func(Descriptor) bool) bool {
	dir, err := unix.Open(procPath(thread, "fdinfo"), unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(dir)
	var names []string
	for entries := make([]byte, 2048); ctx.Err() == nil; {
		n, err := unix.ReadDirent(dir, entries)
		if err != nil || n == 0 {
			break
		}
		_, _, names = unix.ParseDirent(entries[:n], -1, names[:0])
		for _, name := range names {
			d, ok := Descriptor{}, true
			if !mayPoll || !isEpoll(dir, name) {
				d, ok = readDescriptor(dir, name)
			}
			if ok && matches(d) {
				return true
			}
		}
	}
	return false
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
