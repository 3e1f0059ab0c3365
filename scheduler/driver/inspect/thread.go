package inspect

import (
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/unwind"
)

const (
	// stackCopyBytes is how much of a stack is copied with the registers. The outer frames change rarely.
	stackCopyBytes = 32 << 10
	// threadTimeout is how long a runnable thread may take to get a processor.
	threadTimeout = 3 * time.Second
	threadPoll    = 2 * time.Millisecond
)

var le = binary.LittleEndian

// A snapshot is a thread at one instant.
type snapshot struct {
	regs           unwind.Registers
	stack          []byte // from the stack pointer upwards
	general, float []byte // the kernel's register sets, if the thread was stopped
}

// snapshot reads a thread. Unless sample is set, it waits for a running thread to stop or sleep.
func (p *process) snapshot(thread procDir, sample bool) (*snapshot, error) {
	var running *sampler
	failure := errors.New("the thread keeps running in the kernel or gets no processor")
	for deadline := time.Now().Add(threadTimeout); time.Now().Before(deadline); time.Sleep(threadPoll) {
		if s := p.snapshotStopped(thread); s != nil {
			return s, nil
		}
		if s := p.snapshotSleeping(thread); s != nil {
			return s, nil
		}
		if s := running.take(); s != nil {
			return s, nil
		}
		if thread.ended() {
			return nil, ErrGone
		}
		if _, err := os.ReadFile(thread.path("syscall")); errors.Is(err, os.ErrPermission) {
			return nil, errors.New("the daemon has no permission to trace the process")
		}
		if sample {
			var err error
			if running, err = newSampler(int(thread)); err != nil {
				failure = fmt.Errorf("a running thread cannot be sampled (%w): freeze the job first", err)
				deadline = time.Now().Add(10 * threadPoll)
			} else {
				defer running.close()
			}
			sample = false
		}
	}
	return nil, failure
}

// snapshotSleeping returns nil if the thread is running, or has moved while its stack was copied.
func (p *process) snapshotSleeping(thread procDir) *snapshot {
	call := thread.read("syscall")
	fields := strings.Fields(call) // the call's number, its arguments, SP and PC
	if len(fields) < 3 {
		return nil
	}
	s := &snapshot{regs: unwind.Registers{}}
	numbers := []uint64{unwind.SP, unwind.PC}
	if len(fields) == 1+len(argumentRegisters)+len(numbers) {
		numbers = slices.Concat(argumentRegisters, numbers)
	}
	for i, number := range numbers {
		s.regs[number], _ = strconv.ParseUint(fields[1+i], 0, 64)
	}
	if s.stack = p.copyMemory(s.regs[unwind.SP], stackCopyBytes); thread.read("syscall") != call {
		return nil
	}
	return s
}

// snapshotStopped returns nil unless the thread is stopped or frozen outside of a system call, and has no tracer.
func (p *process) snapshotStopped(thread procDir) *snapshot {
	switch function, _, _ := strings.Cut(thread.read("wchan"), "."); function {
	case "do_freezer_trap", "do_signal_stop", "get_signal":
	default:
		return nil
	}
	result := make(chan *snapshot)
	go func() {
		// A tracee that has not stopped cannot be detached. Never unlocking ends the tracing thread, which frees it.
		runtime.LockOSThread()
		result <- p.trace(int(thread))
	}()
	return <-result
}

func (p *process) trace(tid int) *snapshot {
	if unix.PtraceSeize(tid) != nil || unix.PtraceInterrupt(tid) != nil {
		return nil
	}
	var status unix.WaitStatus
	for deadline := time.Now().Add(threadTimeout); !status.Stopped(); time.Sleep(threadPoll / 10) {
		if _, err := unix.Wait4(tid, &status, unix.WALL|unix.WNOHANG, nil); err != nil || time.Now().After(deadline) {
			return nil
		}
	}
	var signal unix.Signal
	if status>>16 != unix.PTRACE_EVENT_STOP { // it was thawed meanwhile, and was about to get this signal
		signal = status.StopSignal()
	}
	defer unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_DETACH, uintptr(tid), 0, uintptr(signal), 0, 0)
	s := &snapshot{general: registerSet(tid, elf.NT_PRSTATUS), float: registerSet(tid, elf.NT_FPREGSET)}
	if len(s.general) != generalBytes {
		return nil
	}
	s.regs = unwind.Registers{}
	for number, position := range generalPositions {
		s.regs[uint64(number)] = le.Uint64(s.general[8*position:])
	}
	s.stack = p.copyMemory(s.regs[unwind.SP], stackCopyBytes)
	return s
}

func registerSet(tid int, kind elf.NType) []byte {
	data := make([]byte, 1024)
	vector := unix.Iovec{Base: &data[0], Len: uint64(len(data))}
	_, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_GETREGSET, uintptr(tid), uintptr(kind),
		uintptr(unsafe.Pointer(&vector)), 0, 0)
	if errno != 0 {
		return nil
	}
	return data[:vector.Len]
}

// frames unwinds the snapshot.
func (s *snapshot) frames(live io.ReaderAt, code []unwind.Mapping) ([]unwind.Frame, error) {
	return (&unwind.Process{Memory: overlay{live, s.regs[unwind.SP], s.stack}, Code: code}).Stack(s.regs)
}

// An overlay is memory of which one range has been copied earlier.
type overlay struct {
	live  io.ReaderAt
	start uint64
	data  []byte
}

func (o overlay) ReadAt(dst []byte, addr int64) (int, error) {
	if at := uint64(addr) - o.start; at < uint64(len(o.data)) && len(dst) <= len(o.data[at:]) {
		return copy(dst, o.data[at:]), nil
	}
	return o.live.ReadAt(dst, addr)
}
