// Package privilege gives up root's rights, for the programs that read from the network. It needs a build without cgo.
package privilege

import (
	"cmp"
	"errors"
	"fmt"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Drop makes id the process's uid and gid. In a container that has only 65,536 ids it takes that of nobody. The saved
// ids, unless they are 0, stay available to [OwnFiles].
func Drop(id, savedUID, savedGID int) error {
	const nobody = 65534
	become := func(id int) error {
		if err := syscall.Setresgid(id, id, cmp.Or(savedGID, id)); err != nil {
			return err
		}
		return syscall.Setresuid(id, id, cmp.Or(savedUID, id))
	}
	if err := syscall.Setgroups(nil); err != nil {
		return err
	}
	err := become(id)
	if errors.Is(err, unix.EINVAL) {
		err = become(nobody)
	}
	return cmp.Or(err, hideMemory())
}

// hideMemory keeps others with the same id from reading the process's keys. Each change of an id can undo it.
func hideMemory() error { return unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) }

// OwnFiles makes the saved ids of [Drop] the owner of the files and sockets that the calling thread makes.
func OwnFiles(savedUID, savedGID int) (err error) {
	if savedGID != 0 {
		err = unix.Setfsgid(savedGID)
	}
	if savedUID != 0 && err == nil {
		err = unix.Setfsuid(savedUID)
	}
	return cmp.Or(err, hideMemory())
}

// Keep gives up all capabilities but a set of them for good, also for the programs that this one starts.
func Keep(capabilities uint32) error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var sets [2]unix.CapUserData
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return err
	}
	for number := uintptr(0); sets[0].Effective&(1<<unix.CAP_SETPCAP) != 0; number++ {
		if uint64(capabilities)&(uint64(1)<<number) != 0 {
			continue
		}
		_, _, errno := syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, number, 0)
		if errno == unix.EINVAL { // the kernel has no more
			break
		} else if errno != 0 {
			return fmt.Errorf("drop capability %d: %w", number, errno)
		}
	}
	kept := sets[0].Permitted & capabilities
	sets = [2]unix.CapUserData{{Effective: kept, Permitted: kept}}
	_, _, errno := syscall.AllThreadsSyscall(unix.SYS_CAPSET,
		uintptr(unsafe.Pointer(&header)), uintptr(unsafe.Pointer(&sets[0])), 0)
	if errno == 0 {
		_, _, errno = syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0, 0)
	}
	if errno != 0 {
		return fmt.Errorf("drop capabilities: %w", errno)
	}
	return nil
}
