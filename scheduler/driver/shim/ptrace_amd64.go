package shim

import (
	"errors"

	"golang.org/x/sys/unix"
)

const canRepeatSyscall = true

// repeatSyscall takes a thread from the entry of a system call back to the instruction that made it. The kernel runs
// getpid in its place, since a filter of system calls would refuse the number -1.
func repeatSyscall(tid int) error {
	const instructionBytes = 2
	var entry unix.PtraceRegs
	if err := unix.PtraceGetRegs(tid, &entry); err != nil {
		return err
	}
	harmless := entry
	harmless.Orig_rax = unix.SYS_GETPID
	if err := errors.Join(unix.PtraceSetRegs(tid, &harmless), unix.PtraceSyscall(tid, 0)); err != nil {
		return err
	}
	awaitThread(tid)
	entry.Rip, entry.Rax, entry.Orig_rax = entry.Rip-instructionBytes, entry.Orig_rax, ^uint64(0)
	return unix.PtraceSetRegs(tid, &entry)
}
