package host

import (
	"encoding/binary"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// A CallKind is a group of system calls that wait for the same thing.
type CallKind int

// The kinds.
const (
	CallNone CallKind = iota // the thread is running
	CallOther
	CallRead
	CallWrite // also connect(2)
	CallAccept
	CallPoll // also select(2) and epoll_wait(2)
	CallChild
	CallSignal
	CallFutex // a private one, which only another thread of the process can wake
	CallSleep
)

// A Call is the system call in which a thread waits.
type Call struct {
	Kind  CallKind
	Files []int // descriptors
	Child int   // a pid in the thread's namespace; 0 for any child
	Timed bool  // a poll or futex has a timeout
}

// maxPolled bounds the descriptors that are read from the arguments of one call.
const maxPolled = 65536

// From linux/futex.h.
const (
	futexWait       = 0
	futexWaitBitset = 9
	futexPrivate    = 128
	futexRealtime   = 256
)

// A decoder reads proc_pid_syscall(5).
type decoder struct {
	memory   func(address uint64, size int) []byte // shorter if it cannot be read
	files    map[int]OpenFile
	function string
}

func (d decoder) decode(line string) Call {
	words := strings.Fields(line)
	var args [6]uint64
	if len(words) == 0 { // the daemon may not trace the process
		return Call{Kind: CallOther}
	} else if len(words) <= len(args) { // "running", or -1 outside a call
		return Call{}
	}
	for i := range args {
		args[i], _ = strconv.ParseUint(words[1+i], 0, 64)
	}
	call, err := strconv.ParseUint(words[0], 10, 31)
	if err != nil {
		return Call{}
	}
	return d.call(int(call), args)
}

func (d decoder) call(call int, args [6]uint64) Call {
	first := int(int32(args[0]))
	switch call {
	case unix.SYS_READ, unix.SYS_READV, unix.SYS_RECVFROM, unix.SYS_RECVMSG:
		return Call{Kind: CallRead, Files: []int{first}}
	case unix.SYS_WRITE, unix.SYS_WRITEV, unix.SYS_SENDTO, unix.SYS_SENDMSG, unix.SYS_SENDFILE, unix.SYS_CONNECT:
		return Call{Kind: CallWrite, Files: []int{first}}
	case unix.SYS_ACCEPT, unix.SYS_ACCEPT4:
		return Call{Kind: CallAccept, Files: []int{first}}
	case sysPoll:
		return polling(d.pollArray(args), int32(args[2]) >= 0)
	case unix.SYS_PPOLL:
		return polling(d.pollArray(args), args[2] != 0)
	case sysSelect, unix.SYS_PSELECT6:
		return polling(d.selectSets(args), args[4] != 0)
	case sysEpollWait, unix.SYS_EPOLL_PWAIT:
		return polling(d.files[first].watched, int32(args[3]) >= 0)
	case unix.SYS_EPOLL_PWAIT2:
		return polling(d.files[first].watched, args[3] != 0)
	case unix.SYS_WAIT4:
		return awaiting(max(0, first), args[2])
	case unix.SYS_WAITID:
		if first == unix.P_PID {
			return awaiting(int(int32(args[1])), args[3])
		}
		return awaiting(0, args[3])
	case sysPause, unix.SYS_RT_SIGSUSPEND:
		return Call{Kind: CallSignal}
	case unix.SYS_FUTEX:
		return d.futex(args)
	case unix.SYS_NANOSLEEP, unix.SYS_CLOCK_NANOSLEEP:
		return Call{Kind: CallSleep}
	case unix.SYS_RESTART_SYSCALL: // a poll, sleep or timed futex that goes on after a freeze, with its old arguments
		switch {
		case strings.Contains(d.function, "poll"):
			return d.call(sysPoll, args)
		case args[0] > unix.CLOCK_TAI && isPrivateWait(args[1]):
			return d.futex(args)
		}
		return Call{Kind: CallSleep}
	}
	return Call{Kind: CallOther}
}

func polling(files []int, timed bool) Call {
	if len(files) == 0 {
		return Call{Kind: CallSleep}
	}
	return Call{Kind: CallPoll, Files: files, Timed: timed}
}

func awaiting(child int, options uint64) Call {
	if options&unix.WNOHANG != 0 {
		return Call{}
	}
	return Call{Kind: CallChild, Child: child}
}

func isPrivateWait(op uint64) bool {
	op &^= futexRealtime
	return op == futexPrivate|futexWait || op == futexPrivate|futexWaitBitset
}

func (d decoder) futex(args [6]uint64) Call {
	if !isPrivateWait(args[1]) {
		return Call{Kind: CallOther}
	}
	word := d.memory(args[0], 4)
	if d.function == "" && len(word) == 4 && binary.NativeEndian.Uint32(word) != uint32(args[2]) {
		return Call{} // it is frozen, and has been woken
	}
	return Call{Kind: CallFutex, Timed: args[3] != 0}
}

func (d decoder) pollArray(args [6]uint64) (files []int) {
	const size = 8 // of struct pollfd
	for array := d.memory(args[0], int(min(args[1], maxPolled))*size); len(array) >= size; array = array[size:] {
		if fd := int32(binary.NativeEndian.Uint32(array)); fd >= 0 {
			files = append(files, int(fd))
		}
	}
	return files
}

// selectSets returns the descriptors in the sets for reading and writing, on a little-endian machine.
func (d decoder) selectSets(args [6]uint64) (files []int) {
	count := int(min(uint32(args[0]), maxPolled))
	for _, address := range args[1:3] {
		set := d.memory(address, (count+7)/8)
		for fd := range min(count, 8*len(set)) {
			if set[fd/8]&(1<<(fd%8)) != 0 {
				files = append(files, fd)
			}
		}
	}
	return files
}

func (p *process) memory(address uint64, size int) []byte {
	fd, err := unix.Openat(p.dir, "mem", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)
	content := make([]byte, size)
	n, _ := unix.Pread(fd, content, int64(address))
	return content[:max(n, 0)]
}
