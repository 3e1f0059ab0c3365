package main

import (
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
)

// skipSyncs makes fsync and fdatasync succeed at once, in this process and in the steps. Each would wait for the
// cluster, and BuildKit makes dozens for a step. They protect nothing, since a cache is used only after closeCache.
func skipSyncs() error {
	const (
		load, jumpIfEqual = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		numberAt, archAt  = 0, 4 // in struct seccomp_data
	)
	filter := []unix.SockFilter{
		{Code: load, K: archAt},
		{Code: jumpIfEqual, K: shim.AuditArch(), Jf: 3},
		{Code: load, K: numberAt},
		{Code: jumpIfEqual, K: unix.SYS_FSYNC, Jt: 2},
		{Code: jumpIfEqual, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO}, // with the errno 0
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER,
		unix.SECCOMP_FILTER_FLAG_TSYNC|unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return os.NewSyscallError("seccomp", errno)
	}
	return nil
}
