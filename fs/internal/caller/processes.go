package caller

import (
	"bytes"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Processes lists all processes that the daemon sees.
func Processes() []uint32 {
	processes, _ := listIDs(proc)
	return processes
}

// NewestProcess returns the id that the kernel has given out last (proc_loadavg(5)), or 0 if that is unknown.
func NewestProcess() uint32 {
	text, _ := os.ReadFile(proc + "/loadavg")
	id, _ := strconv.ParseUint(string(bytes.TrimSpace(text[bytes.LastIndexByte(text, ' ')+1:])), 10, 32)
	return uint32(id)
}

// Visible tells whether the daemon sees a thread.
func Visible(thread uint32) bool { return unix.Access(path(thread, ""), unix.F_OK) == nil }

// Threads lists the threads of a thread's process, or returns nil if they are unknown.
func Threads(thread uint32) []uint32 {
	threads, _ := listIDs(path(thread, "task"))
	return threads
}

// SameProcess tells whether two threads belong to one process. One that is not [Visible] shares none with another.
func SameProcess(thread, other uint32) Answer {
	if thread == 0 {
		return Unknown
	}
	return answer(thread == other || unix.Access(path(thread, "task/"+decimal(other)), unix.F_OK) == nil, true)
}

// DescendsFrom tells whether the process of a thread is that of the thread elder, or a descendant of it.
func DescendsFrom(thread, elder uint32) Answer {
	const maxGenerations = 64
	for range maxGenerations {
		if SameProcess(thread, elder) == Yes {
			return Yes
		}
		_, parent, known := StatusOf(thread).Process()
		if parent == 0 {
			return answer(false, known)
		}
		thread = parent
	}
	return Unknown
}

// Children lists the child processes of all threads in the process of a thread, as far as they are known.
func Children(thread uint32) (children []uint32) {
	lists, _ := filepath.Glob(path(thread, "task/*/children")) // the pattern is valid
	for _, name := range lists {
		list, _ := os.ReadFile(name)
		children = append(children, parseIDs(list)...)
	}
	return children
}

// HasOwnChildren tells whether a thread has child processes. Those of other threads do not count.
func HasOwnChildren(thread uint32) Answer {
	children, known := read(thread, "task/"+decimal(thread)+"/children")
	return answer(children != "", known)
}

// SharesUserNamespace tells whether a thread is in the daemon's user namespace.
func SharesUserNamespace(thread uint32) Answer {
	ours, _ := os.Readlink("/proc/self/ns/user") // a kernel without user namespaces has neither link
	theirs, _ := os.Readlink(path(thread, "ns/user"))
	return answer(theirs == ours, theirs != "" || ours == "")
}

// Command returns the command name of a thread, or "" if it is unknown. It reads comm, which takes none of the locks
// that a process may hold while it waits for its own file operation (cmdline does).
func Command(thread uint32) string {
	name, _ := read(thread, "comm")
	return strings.TrimSuffix(name, "\n")
}

// Program returns the name of the file that a thread executes, without its directory.
func Program(thread uint32) (name string, known bool) {
	program, err := os.Readlink(path(thread, "exe"))
	return filepath.Base(program), err == nil
}

// Arguments returns the command line of a thread. It has one empty word if that is unknown.
func Arguments(thread uint32) []string {
	text, _ := read(thread, "cmdline")
	return strings.Split(text, "\x00")
}

// Environment returns the variables that a thread's program was started with, in the same way.
func Environment(thread uint32) []string {
	text, _ := read(thread, "environ")
	return strings.Split(text, "\x00")
}
