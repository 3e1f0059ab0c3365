package crashtest

import (
	"os"
	"syscall"
)

// openFile is [os.OpenFile] without its call of epoll_ctl(2). On the mount of a paused daemon that call would hold up
// every other open of the process, and the test would never resume the daemon.
func openFile(name string, flags int, perm uint32) (*os.File, error) {
	for {
		fd, err := syscall.Open(name, flags|syscall.O_CLOEXEC, perm)
		if err == nil {
			return os.NewFile(uintptr(fd), name), nil
		} else if err != syscall.EINTR {
			return nil, &os.PathError{Op: "open", Path: name, Err: err}
		}
	}
}
