package disk

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// becomeFlusher tells the kernel that this process is in the path of block I/O (PR_SET_IO_FLUSHER in prctl(2)). It then
// neither writes to a disk to find memory for the daemon, nor throttles the daemon for a disk's dirty pages. Shims undo
// it for their tasks.
func becomeFlusher(log *slog.Logger) {
	if is, err := unix.PrctlRetInt(unix.PR_GET_IO_FLUSHER, 0, 0, 0, 0); is == 1 || err != nil {
		return // without CAP_SYS_RESOURCE, the end of the lease breaks such a wait
	}
	// The flag is one of each thread. Setting it stops the daemon until all have returned from the kernel, which one
	// that waits for a broken drive never does.
	err := unix.EBUSY
	for range 200 {
		if !anyThreadWaitsForIO() {
			_, _, err = syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0, 0)
			break
		}
		time.Sleep(5 * time.Millisecond)
	}
	if err != 0 {
		log.Warn("cannot set PR_SET_IO_FLUSHER, so a lack of memory may fail disks", "err", err)
	}
}

func anyThreadWaitsForIO() bool {
	threads, _ := filepath.Glob("/proc/self/task/*/stat")
	return slices.ContainsFunc(threads, func(name string) bool {
		text, _ := os.ReadFile(name)
		return bytes.Contains(text, []byte(") D "))
	})
}
