package caller

import (
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// PageFault stands for the number of a system call.
const PageFault = -1

// The numbers of open(2), stat(2) and lstat(2), which musl uses where they exist.
const openOnAMD64, statOnAMD64, lstatOnAMD64 = 2, 4, 6

// A Call has the words of /proc/TID/syscall: the number of a system call, six arguments, the stack pointer and the
// program counter. It is nil if unknown, and then none of its methods says yes.
type Call []string

// seesSyscalls tells whether /proc/TID/syscall can be used. It needs the right to trace the thread. Before Linux 5.7
// it takes a lock that execve(2) holds while it opens the program, which would deadlock.
var seesSyscalls = sync.OnceValue(func() bool {
	self, _ := os.Readlink("/proc/self") // another number, if /proc is that of another pid namespace
	return os.Geteuid() == 0 && self == strconv.Itoa(os.Getpid()) && KernelFrom(5, 7)
})

// SeesCalls tells whether [CallOf] can know anything.
func SeesCalls() bool { return seesSyscalls() }

// KernelFrom tells whether Linux has at least that version.
func KernelFrom(wantMajor, wantMinor int) bool {
	var major, minor int
	release, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	_, _ = fmt.Sscanf(string(release), "%d.%d", &major, &minor)
	return major > wantMajor || major == wantMajor && minor >= wantMinor
}

// CallOf returns the call in which a thread waits for the daemon. It gives the thread time to fall asleep.
func CallOf(thread uint32) Call {
	for try := 0; try < sleepTries && thread != 0 && seesSyscalls(); try++ {
		if c := CallNow(thread); c != nil {
			return c
		}
		if _, readable := read(thread, "syscall"); !readable {
			break
		}
		time.Sleep(time.Millisecond)
	}
	return nil
}

// CallNow is [CallOf] without a sleep, so the call of a thread that goes on running is unknown.
func CallNow(thread uint32) Call {
	if thread == 0 || !seesSyscalls() {
		return nil
	}
	fd, err := unix.Open(path(thread, "syscall"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)
	var buf [256]byte
	for range syscallTries {
		n, err := unix.Pread(fd, buf[:], 0)
		if err != nil || n == 0 {
			return nil
		}
		if line := string(buf[:n]); line != "running\n" {
			return parseCall(line)
		}
		_, _, _ = unix.Syscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
	}
	return nil
}

// Calls returns what can be read at once of the calls of a process's threads. It tries also without root and before
// Linux 5.7, so it must not be used where an execve(2) may wait for the result.
func Calls(process uint32) (calls []Call) {
	for _, thread := range Threads(process) {
		line, _ := read(thread, "syscall")
		calls = append(calls, parseCall(line))
	}
	return calls
}

func parseCall(line string) Call { return strings.Fields(line) }

// Is tells whether the call has that number.
func (c Call) Is(number int) bool { return len(c) > 1 && c[0] == strconv.Itoa(number) }

// Argument returns one of the arguments, which count from 0.
func (c Call) Argument(i int) (value uint64, known bool) {
	if len(c) <= 1+i {
		return 0, false
	}
	value, err := strconv.ParseUint(c[1+i], 0, 64)
	return value, err == nil
}

// Copies tells whether the call reads pages for something other than a mapping.
func (c Call) Copies() bool {
	return c.Is(unix.SYS_SENDFILE) || c.Is(unix.SYS_SPLICE) || c.Is(unix.SYS_COPY_FILE_RANGE) || c.Is(unix.SYS_FADVISE64)
}

// Stats tells whether the call is of the family of stat(2).
func (c Call) Stats() bool {
	old := runtime.GOARCH == "amd64" && (c.Is(statOnAMD64) || c.Is(lstatOnAMD64))
	return old || c.Is(unix.SYS_NEWFSTATAT) || c.Is(unix.SYS_STATX) || c.Is(unix.SYS_FSTAT)
}

// Opens tells whether the call is open(2), and with which flags.
func (c Call) Opens() (flags uint32, ok bool) {
	var value uint64
	switch {
	case len(c) != 9 || c[8] == "0x0": // a worker of io_uring shows the call of the thread that made it
	case c.Is(unix.SYS_OPENAT):
		value, ok = c.Argument(2)
	case c.Is(openOnAMD64) && runtime.GOARCH == "amd64":
		value, ok = c.Argument(1)
	}
	return uint32(value), ok
}

// SendsToPipe tells whether a thread is in a sendfile(2) whose target is a pipe.
func SendsToPipe(thread uint32) Answer {
	c := CallOf(thread)
	if !c.Is(unix.SYS_SENDFILE) {
		return answer(false, c != nil)
	}
	fd, _ := c.Argument(0)
	var target unix.Statx_t // which may be a file of this mount, so its server must not be asked
	link := path(thread, "fd/"+strconv.FormatUint(fd, 10))
	err := unix.Statx(unix.AT_FDCWD, link, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &target)
	return answer(target.Mode&unix.S_IFMT == unix.S_IFIFO, err == nil)
}
