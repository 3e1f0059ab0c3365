package synth

import (
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const (
	pageBytes = 4 * dc.KiB // or a multiple of it
	// spliceBytes is the most that copy_file_range(2) reads at a time.
	spliceBytes = 16 * pageBytes
	// sleepTries is for how many milliseconds a caller is given to fall asleep in its request.
	sleepTries = 50
	// pageFault stands for the number of a system call.
	pageFault = -1
	// The numbers of stat(2) and lstat(2), which musl uses where they exist.
	statOnAMD64, lstatOnAMD64 = 4, 6
)

// splicesDirectly tells whether the kernel is older than 6.5, in which splice(2) is like read(2) with direct I/O.
var splicesDirectly = sync.OnceValue(func() bool { return !kernelFrom(6, 5) })

// kernelFrom tells whether Linux has at least that version.
func kernelFrom(wantMajor, wantMinor int) bool {
	var major, minor int
	release, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	_, _ = fmt.Sscanf(string(release), "%d.%d", &major, &minor)
	return major > wantMajor || major == wantMajor && minor >= wantMinor
}

// A systemCall has the words of /proc/TID/syscall: its number and its arguments.
type systemCall []string

// callOf returns the call in which a thread waits for the daemon, or nil if the daemon cannot see it.
func callOf(thread uint32) systemCall {
	for try := 0; try < sleepTries && thread != 0 && seesSyscalls(); try++ {
		if line := syscallOf(thread); line != "" {
			return strings.Fields(line)
		}
		if _, err := os.ReadFile(procPath(thread, "syscall")); err != nil {
			break
		}
		time.Sleep(time.Millisecond)
	}
	return nil
}

func (c systemCall) is(number int) bool { return len(c) > 1 && c[0] == strconv.Itoa(number) }

// copies tells whether the call reads pages for something other than a mapping.
func (c systemCall) copies() bool {
	return c.is(unix.SYS_SENDFILE) || c.is(unix.SYS_SPLICE) || c.is(unix.SYS_COPY_FILE_RANGE) || c.is(unix.SYS_FADVISE64)
}

// stats tells whether the call is of the family of stat(2).
func (c systemCall) stats() bool {
	old := runtime.GOARCH == "amd64" && (c.is(statOnAMD64) || c.is(lstatOnAMD64))
	return old || c.is(unix.SYS_NEWFSTATAT) || c.is(unix.SYS_STATX) || c.is(unix.SYS_FSTAT)
}

// sendsToPipe tells whether a thread is known to be in a sendfile(2) whose target is a pipe.
func sendsToPipe(thread uint32) bool {
	c := callOf(thread)
	if !c.is(unix.SYS_SENDFILE) {
		return false
	}
	fd, _ := strconv.ParseUint(c[1], 0, 32)
	var target unix.Statx_t // which may be a file of this mount, so its server must not be asked
	path := procPath(thread, "fd/"+strconv.FormatUint(fd, 10))
	err := unix.Statx(unix.AT_FDCWD, path, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &target)
	return err == nil && target.Mode&unix.S_IFMT == unix.S_IFIFO
}

// opensPath tells whether a thread is seen to be opening a file with O_PATH.
func opensPath(thread uint32) bool {
	flags, ok := parseOpening(syscallOf(thread))
	return ok && flags&(unix.O_PATH|unix.O_DIRECTORY) == unix.O_PATH
}

// threadsOf returns the threads of a thread's process, or only that thread if the daemon cannot see them.
func threadsOf(thread uint32) []uint32 {
	threads := []uint32{thread}
	entries, _ := os.ReadDir(procPath(thread, "task"))
	for _, e := range entries {
		id, err := strconv.ParseUint(e.Name(), 10, 32)
		if err == nil {
			threads = append(threads, uint32(id))
		}
	}
	return threads
}

func sameProcess(thread, other uint32) bool {
	task := procPath(thread, "task/"+strconv.FormatUint(uint64(other), 10))
	return thread != 0 && (thread == other || unix.Access(task, unix.F_OK) == nil)
}

// descendsFrom tells whether the process of a thread is that of the thread elder, or a descendant of it.
func descendsFrom(thread, elder uint32) bool {
	const maxGenerations = 64
	for n := 0; n < maxGenerations && thread != 0; n++ {
		if sameProcess(thread, elder) {
			return true
		}
		parent, _ := strconv.ParseUint(string(statusLine(thread, "PPid")), 10, 32)
		thread = uint32(parent)
	}
	return false
}
