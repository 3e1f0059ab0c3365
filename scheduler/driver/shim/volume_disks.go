package shim

import (
	"errors"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/mounter"
)

// DiskFailed is the reason of a task that its shim has killed because a disk is gone.
const DiskFailed = "its disk has failed"

// linkDisks takes the sockets that lead to the mounters of the task's disks (docs/design/disks.md).
func (s *shim) linkDisks() {
	s.disks, s.diskFailed = map[string]*Conn{}, make(chan struct{}, len(s.Volumes))
	for _, v := range s.Volumes {
		if v.Disk {
			s.disks[v.Target] = NewConn(firstLinkFD + len(s.disks))
		}
	}
}

// takeDisk returns a mount of a volume, and has the task killed when its disk fails.
func (s *shim) takeDisk(v Volume) (int, error) {
	link := s.disks[v.Target]
	_ = link.Send(mounter.Request{Op: mounter.Take}) // or Receive fails too
	var reply mounter.Reply
	fds, err := link.Receive(&reply)
	switch {
	case err != nil:
		return 0, errors.New(DiskFailed)
	case len(fds) == 0:
		return 0, errors.New(reply.Err)
	}
	go func() {
		_, _ = link.Receive(&reply)
		s.diskFailed <- struct{}{}
	}()
	return fds[0], nil
}

// abortDisks follows the end of the lease. Killed processes may be waiting for a daemon that is stopped or cut off.
func (s *shim) abortDisks() {
	for _, link := range s.disks {
		_ = link.Send(mounter.Request{Op: mounter.Abort}) // or the mounter has ended
	}
}

// stopBeingFlusher clears a flag that the daemon's children inherit, and that no task may have.
func stopBeingFlusher() {
	if is, _ := unix.PrctlRetInt(unix.PR_GET_IO_FLUSHER, 0, 0, 0, 0); is == 1 {
		_, _, _ = syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_IO_FLUSHER, 0, 0, 0, 0, 0)
	}
}
