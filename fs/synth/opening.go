package synth

import (
	"context"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

const (
	// openOnAMD64 is the number of open(2), which musl uses where it exists.
	openOnAMD64 = 2
	// syscallTries is how often a thread's system call is read. The daemon can have a request before its caller sleeps.
	syscallTries = 4
	// running is what such a thread shows.
	running = "running\n"
)

// seesSyscalls tells whether /proc/TID/syscall can be used. It needs the right to trace the thread. Before Linux 5.7
// it takes a lock that execve(2) holds while it opens the program, which would deadlock.
var seesSyscalls = sync.OnceValue(func() bool {
	self, _ := os.Readlink("/proc/self") // another number, if /proc is that of another pid namespace
	return os.Geteuid() == 0 && self == strconv.Itoa(os.Getpid()) && kernelFrom(5, 7)
})

// Opening returns the flags of open(2), if the caller is known to be in that call. A [Stater] can tell the permission
// check of an open from stat(2) by it, for which the kernel sends the same request. The kernel keeps the size from both
// answers, so it may be left out only if the open truncates and nobody else has the inode (see [Parallel]).
func Opening(ctx context.Context) (flags uint32, ok bool) {
	v, _ := ctx.Value(visitKey{}).(visit)
	return parseOpening(syscallOf(v.pid))
}

// syscallOf returns the content of /proc/TID/syscall, or "" if it cannot be read.
func syscallOf(thread uint32) string {
	if thread == 0 || !seesSyscalls() {
		return ""
	}
	fd, err := unix.Open(procPath(thread, "syscall"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	defer unix.Close(fd)
	var buf [256]byte
	for range syscallTries {
		n, err := unix.Pread(fd, buf[:], 0)
		if err != nil {
			return ""
		}
		if line := string(buf[:n]); line != running {
			return line
		}
		_, _, _ = unix.Syscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
	}
	return ""
}

// parseOpening reads a system call's number, six arguments, the stack pointer and the program counter.
func parseOpening(line string) (flags uint32, ok bool) {
	words := strings.Fields(line)
	if len(words) != 9 || words[8] == "0x0" { // a worker of io_uring shows the call of the thread that made it
		return 0, false
	}
	var argument string
	switch number, _ := strconv.Atoi(words[0]); {
	case number == unix.SYS_OPENAT:
		argument = words[3]
	case number == openOnAMD64 && runtime.GOARCH == "amd64":
		argument = words[2]
	}
	value, err := strconv.ParseUint(argument, 0, 64)
	return uint32(value), err == nil
}
