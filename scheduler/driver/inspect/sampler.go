package inspect

import (
	"bytes"
	"os"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/unwind"
)

// A sampler has the kernel copy the registers and stack of a running thread in a timer interrupt, as profilers do.
// Stopping the thread with ptrace would fail a call such as epoll_wait with EINTR, if it was just entering one.
type sampler struct {
	fd   int
	ring []byte
}

func newSampler(tid int) (*sampler, error) {
	attr := unix.PerfEventAttr{
		Type: unix.PERF_TYPE_SOFTWARE, Config: unix.PERF_COUNT_SW_CPU_CLOCK, Sample: uint64(200 * time.Microsecond),
		Sample_type:      unix.PERF_SAMPLE_REGS_USER | unix.PERF_SAMPLE_STACK_USER,
		Sample_regs_user: sampleMask, Sample_stack_user: stackCopyBytes,
	}
	attr.Size = uint32(unsafe.Sizeof(attr))
	if os.Geteuid() != 0 {
		attr.Bits = unix.PerfBitExcludeKernel
	}
	fd, err := unix.PerfEventOpen(&attr, tid, -1, -1, unix.PERF_FLAG_FD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("perf_event_open", err)
	}
	// The kernel overwrites nothing in a writable ring, so the first sample stays at its start.
	ring, err := unix.Mmap(fd, 0, os.Getpagesize()+2*stackCopyBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		unix.Close(fd)
		return nil, os.NewSyscallError("mmap", err)
	}
	return &sampler{fd, ring}, nil
}

// take returns nil while there is no sample, and for a nil sampler.
func (s *sampler) take() *snapshot {
	if s == nil {
		return nil
	}
	written := atomic.LoadUint64(&(*unix.PerfEventMmapPage)(unsafe.Pointer(&s.ring[0])).Data_head)
	for records := s.ring[os.Getpagesize():][:written]; len(records) > 0; records = records[le.Uint16(records[6:]):] {
		if le.Uint32(records) != unix.PERF_RECORD_SAMPLE || le.Uint64(records[8:]) == unix.PERF_SAMPLE_REGS_ABI_NONE {
			continue
		}
		regs, rest := unwind.Registers{}, records[16:]
		for _, number := range sampleRegisters {
			regs[number], rest = le.Uint64(rest), rest[8:]
		}
		capacity, stack := le.Uint64(rest), rest[8:]
		return &snapshot{regs: regs, stack: bytes.Clone(stack[:le.Uint64(stack[capacity:])])}
	}
	return nil
}

func (s *sampler) close() {
	_ = unix.Munmap(s.ring)
	unix.Close(s.fd)
}
