package shim

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	traceOptions = unix.PTRACE_O_TRACESYSGOOD | unix.PTRACE_O_TRACECLONE | unix.PTRACE_O_TRACEFORK |
		unix.PTRACE_O_TRACEVFORK | unix.PTRACE_O_TRACEEXEC
	syscallTrap = unix.SIGTRAP | 0x80 // the signal of a stop at a system call
)

// A traceStop is a stop or the end of a traced thread, in the terms of ptrace(2).
type traceStop struct {
	tid    int
	ended  bool
	signal unix.Signal
	event  int
}

// delivers is the signal that the thread was about to get, or 0.
func (s traceStop) delivers() unix.Signal {
	if s.event != 0 || s.signal == syscallTrap {
		return 0
	}
	return s.signal
}

// awaitStop waits for a thread, or with tid 0 for any. It does not consume a stop, because the kernel would then
// discard the thread's signal if the tracer exits.
func awaitStop(tid, options int) (_ traceStop, ok bool) {
	const trapped = 4 // CLD_TRAPPED
	var info struct { // siginfo_t
		_, _, code     int32
		_              [0]uintptr
		pid, _, status int32
		_              [104]byte
	}
	which, err := unix.P_PID, error(unix.EINTR)
	if tid == 0 {
		which = unix.P_ALL
	}
	for options |= unix.WEXITED | unix.WALL | unix.WNOWAIT; err == unix.EINTR; {
		err = unix.Waitid(which, tid, (*unix.Siginfo)(unsafe.Pointer(&info)), options, nil)
	}
	if tid = int(info.pid); err != nil || tid == 0 {
		return traceStop{}, false
	}
	if info.code != trapped {
		_, _ = unix.Wait4(tid, nil, unix.WALL|unix.WNOHANG, nil) // passes it on to its parent
		return traceStop{tid: tid, ended: true}, true
	}
	return traceStop{tid: tid, signal: unix.Signal(info.status & 0xff), event: int(info.status >> 8)}, true
}

// awaitThread waits for a thread that is about to stop. It polls: if the first thread of a process is killed, the
// kernel does not report that before the tracer has waited for all the others.
func awaitThread(tid int) traceStop {
	for {
		stop, ok := awaitStop(tid, unix.WNOHANG)
		if state := readThreadStatus(tid).field("State"); ok || state == "" || state[0] == 'Z' {
			return stop
		}
		time.Sleep(100 * time.Microsecond)
	}
}

func ptrace(request, tid int, data uintptr) error {
	if _, _, errno := unix.Syscall6(unix.SYS_PTRACE, uintptr(request), uintptr(tid), 0, data, 0, 0); errno != 0 {
		return errno
	}
	return nil
}

// ptraceGet makes a request that fills in a struct. That stays zero if the request fails.
func ptraceGet[T any](request, tid int) (v T) {
	_, _, _ = unix.Syscall6(unix.SYS_PTRACE, uintptr(request), uintptr(tid), unsafe.Sizeof(v),
		uintptr(unsafe.Pointer(&v)), 0, 0)
	return v
}

// exitStatusAtEntry returns the status with which a thread enters exit_group, and 0 at any other system call.
func exitStatusAtEntry(tid int) uint8 {
	call := ptraceGet[struct { // struct ptrace_syscall_info
		op                     uint8
		arch                   uint32
		_, _, number, argument uint64
	}](unix.PTRACE_GET_SYSCALL_INFO, tid)
	if call.op != unix.PTRACE_SYSCALL_INFO_ENTRY || call.number != unix.SYS_EXIT_GROUP || call.arch != AuditArch() {
		return 0
	}
	return uint8(call.argument)
}

// raisedByInstruction tells whether the signal of a stopped thread has the code of a fault.
func raisedByInstruction(tid int) bool {
	const lastCommonCode = 2 // higher ones include asynchronous errors, such as BUS_MCEERR_AO
	code := ptraceGet[unix.Siginfo](unix.PTRACE_GETSIGINFO, tid).Code
	return code > 0 && code <= lastCommonCode
}

func threadsOf(pid int) (tids []int) {
	entries, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	for _, e := range entries {
		tid, _ := strconv.Atoi(e.Name())
		tids = append(tids, tid)
	}
	return tids
}

// threadStatus is the text of /proc/TID/status, after a newline.
type threadStatus string

func readThreadStatus(tid int) threadStatus {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", tid))
	return "\n" + threadStatus(text)
}

func (s threadStatus) field(name string) string {
	_, rest, _ := strings.Cut(string(s), "\n"+name+":\t")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

func (s threadStatus) number(name string, base int) uint64 {
	n, _ := strconv.ParseUint(s.field(name), base, 64)
	return n
}
