package reexec

import (
	"context"
	"errors"
	"os/exec"
	"reflect"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A store to a mapped file for which the drive has no block raises SIGBUS. In a goroutine of Badger nothing can recover
// from that, and os/signal does not report it, so a handler of our own stands in front of Go's. It needs no part of
// the runtime: it makes only system calls, with arguments that were prepared (docs/design/space.md#a-full-drive).

const (
	// fullBytes is below what a node needs to start, so a fault with another cause does not recur through this.
	fullBytes = 8 << 20
	// rearmEvery is how soon the handler is back after it has left a fault to Go's.
	rearmEvery = time.Second

	faultMessage = "dcd: SIGBUS on a full drive: the daemon starts again, and waits until it can write\n"
	sigsetBytes  = 8
)

// A sigaction is the kernel's on amd64 and arm64.
type sigaction struct{ handler, flags, restorer, mask uintptr }

// onFault is all that handleFault uses.
var onFault struct {
	dir, path   *byte
	args, env   []*byte
	drive       unix.Statfs_t
	descriptors unix.Rlimit // for the next daemon
	blocked     uint64      // the signals that the next daemon begins with
	ofGo        sigaction
}

// ExecOnFullDrive has the installed binary replace this process at a SIGBUS while the drive of dir is full, until ctx
// ends or stop is called. To the daemon's files and tasks that is a crash. A process may call it only once.
func (p Program) ExecOnFullDrive(ctx context.Context, dir string) (stop func(), _ error) {
	if runtime.GOARCH != "amd64" && runtime.GOARCH != "arm64" {
		return func() {}, errors.ErrUnsupported
	}
	if err := p.prepareFault(ctx, dir); err != nil {
		return func() {}, err
	}
	ours := onFault.ofGo // so it runs on the signal stack, with all signals blocked
	ours.handler = reflect.ValueOf(handleFault).Pointer()
	setAction(unix.SIGBUS, &ours, nil)
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer setAction(unix.SIGBUS, &onFault.ofGo, nil)
		ticker := time.NewTicker(rearmEvery)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				setAction(unix.SIGBUS, &ours, nil)
			case <-ctx.Done():
				return
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}, nil
}

func (p Program) prepareFault(ctx context.Context, dir string) error {
	f := &onFault
	var errs [5]error
	f.dir, errs[0] = syscall.BytePtrFromString(dir)
	f.path, errs[1] = syscall.BytePtrFromString(p.Path)
	f.args, errs[2] = syscall.SlicePtrFromStrings(p.Args)
	f.env, errs[3] = syscall.SlicePtrFromStrings(p.Env)
	var blocked unix.Sigset_t
	errs[4] = unix.PthreadSigmask(unix.SIG_BLOCK, nil, &blocked)
	f.blocked = uint64(blocked.Val[0])
	f.descriptors = firstDescriptorLimit(ctx)
	setAction(unix.SIGBUS, nil, &f.ofGo)
	return errors.Join(errs[:]...)
}

// firstDescriptorLimit returns the limit from before Go raised it, which tasks inherit. Go reveals it only to a child.
func firstDescriptorLimit(ctx context.Context) (limit unix.Rlimit) {
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) // it fails only for an unknown resource
	if limit.Cur != limit.Max-1 {
		return limit
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	shell := exec.CommandContext(ctx, "/bin/sh", "-c", "ulimit -Sn")
	shell.Dir, shell.Env = "/", []string{} // ours may be in a mount that waits for this daemon
	out, _ := shell.Output()               // without a shell it stays raised
	if first, err := strconv.ParseUint(strings.TrimSpace(string(out)), 10, 64); err == nil {
		limit.Cur = first
	}
	return limit
}

// handleFault is called by the kernel, so it must not grow its stack, allocate or store a pointer. If it returns, the
// instruction faults again, and Go's handler gets that.
//
//go:nosplit
//go:norace
//go:nocheckptr
func handleFault() {
	f := &onFault
	_, _, errno := syscall.RawSyscall(unix.SYS_STATFS,
		uintptr(unsafe.Pointer(f.dir)), uintptr(unsafe.Pointer(&f.drive)), 0)
	if errno == 0 && f.drive.Bavail*uint64(f.drive.Bsize) < fullBytes {
		execAtFault()
	}
	setAction(unix.SIGBUS, &f.ofGo, nil)
}

// execAtFault returns only if the binary cannot be run.
//
//go:nosplit
//go:norace
//go:nocheckptr
func execAtFault() {
	f := &onFault
	var present unix.Rlimit
	message := unsafe.Pointer(unsafe.StringData(faultMessage))
	_, _, _ = syscall.RawSyscall(unix.SYS_WRITE, 2, uintptr(message), uintptr(len(faultMessage)))
	_, _, _ = syscall.RawSyscall6(unix.SYS_PRLIMIT64, 0, unix.RLIMIT_NOFILE,
		uintptr(unsafe.Pointer(&f.descriptors)), uintptr(unsafe.Pointer(&present)), 0, 0)
	_, _, _ = syscall.RawSyscall6(unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK,
		uintptr(unsafe.Pointer(&f.blocked)), 0, sigsetBytes, 0, 0)
	_, _, _ = syscall.RawSyscall(unix.SYS_EXECVE, uintptr(unsafe.Pointer(f.path)),
		uintptr(unsafe.Pointer(unsafe.SliceData(f.args))), uintptr(unsafe.Pointer(unsafe.SliceData(f.env))))
	_, _, _ = syscall.RawSyscall6(unix.SYS_PRLIMIT64, 0, unix.RLIMIT_NOFILE, uintptr(unsafe.Pointer(&present)), 0, 0, 0)
}

//go:nosplit
//go:norace
//go:nocheckptr
func setAction(signal unix.Signal, action, old *sigaction) {
	_, _, _ = syscall.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(signal),
		uintptr(unsafe.Pointer(action)), uintptr(unsafe.Pointer(old)), sigsetBytes, 0, 0)
}
