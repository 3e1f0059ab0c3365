package keeper

import (
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/mounts"
)

// CloseInherited closes the files in /dc that this process has inherited, as from a shell. While a keeper holds the
// mount, a close waits for the next daemon, and so would the exit of this process or of any child.
//
// It returns when the descriptors are out of the process's table. wait blocks until a daemon has answered too.
func CloseInherited() (wait func()) {
	var closing sync.WaitGroup
	for _, fd := range mounts.Inherited() {
		closing.Go(func() { _ = unix.Close(fd) }) // this process has written nothing
		for {
			// The number may belong to a new file by now, which has the flag.
			if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err != nil || flags&unix.FD_CLOEXEC != 0 {
				break
			}
			time.Sleep(time.Millisecond)
		}
	}
	return closing.Wait
}
