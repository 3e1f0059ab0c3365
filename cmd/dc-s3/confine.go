package main

import (
	"fmt"
	"mime"
	"path/filepath"
	"syscall"
	"time"
	"unsafe"

	"github.com/landlock-lsm/go-landlock/landlock"
	"golang.org/x/sys/unix"

	"missingos/srv/s3state"
)

// keptCapabilities let a thread take a user's ids, and be root for the files of /dc.
const keptCapabilities = 1<<unix.CAP_SETUID | 1<<unix.CAP_SETGID |
	1<<unix.CAP_CHOWN | 1<<unix.CAP_DAC_OVERRIDE | 1<<unix.CAP_FOWNER

// dropCapabilities gives up all others for good, also for the programs that this one starts.
func dropCapabilities() error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var sets [2]unix.CapUserData
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return err
	}
	for number := uintptr(0); sets[0].Effective&(1<<unix.CAP_SETPCAP) != 0; number++ {
		if keptCapabilities&(uint64(1)<<number) != 0 {
			continue
		}
		_, _, errno := syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, number, 0)
		if errno == unix.EINVAL { // the kernel has no more
			break
		} else if errno != 0 {
			return fmt.Errorf("drop capability %d: %w", number, errno)
		}
	}
	kept := sets[0].Permitted & keptCapabilities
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

// confine keeps the process from opening any file but those of /dc that it needs, from running programs, and from
// making connections, as far as the kernel's Landlock can.
func confine(mount string) error {
	// These read files of the host at their first use.
	mime.TypeByExtension(".txt")
	_, _ = time.Now().Zone()
	return landlock.V9.BestEffort().Restrict(
		landlock.RWDirs(filepath.Join(mount, "data")).WithRefer(),
		landlock.RODirs(filepath.Join(mount, "auth/users")),
		landlock.RWFiles(filepath.Join(mount, s3state.SealFile)).IgnoreIfMissing(),
	)
}
