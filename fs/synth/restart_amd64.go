package synth

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// errRestart is the kernel's ERESTARTSYS. It repeats the call unless a signal handler without SA_RESTART runs.
const errRestart = 512

// restartCall runs interrupt, which makes the request that a thread waits for fail with EINTR, and has the kernel
// repeat the thread's system call. FUSE refuses ERESTARTSYS as an answer, so it is put into the thread's register. If
// the thread cannot be traced, the EINTR stays.
func restartCall(thread int, interrupt func()) {
	runtime.LockOSThread() // a tracer is a thread
	defer runtime.UnlockOSThread()
	traced := unix.PtraceSeize(thread) == nil && unix.PtraceInterrupt(thread) == nil
	if interrupt(); !traced {
		return
	}
	// Only a thread that was killed cannot be detached. Its parent hears of its end once the tracer has.
	for {
		var status unix.WaitStatus
		if _, err := unix.Wait4(thread, &status, unix.WALL, nil); err == unix.EINTR {
			continue
		} else if err != nil || !status.Stopped() {
			return
		}
		var regs unix.PtraceRegs
		if unix.PtraceGetRegs(thread, &regs) == nil && int64(regs.Orig_rax) >= 0 && -regs.Rax == uint64(unix.EINTR) {
			regs.Rax = 1<<64 - errRestart
			_ = unix.PtraceSetRegs(thread, &regs) // it fails as the detaching does
		}
		var deliver uintptr
		if status>>16 != unix.PTRACE_EVENT_STOP { // the call had returned, and the thread has taken a signal
			deliver = uintptr(status.StopSignal())
		}
		if _, _, e := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_DETACH, uintptr(thread), 0, deliver, 0, 0); e == 0 {
			return
		}
	}
}
