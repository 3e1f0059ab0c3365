package ctl

import (
	"context"
	"errors"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/retry"
)

// Linux has no event for a pipe becoming empty, so a sink asks: often at first, then less and less.
const (
	minDrainPoll = 50 * time.Microsecond
	maxDrainPoll = 100 * time.Millisecond
)

// lastWriteWait is how long a write may go on after an interrupt. The consumer may have read it already.
const lastWriteWait = 500 * time.Millisecond

// A sink is the standard output of `topic take`. It can tell when what was written to it is in the consumer's hands.
type sink struct {
	out  io.Writer
	fd   int
	kind uint32 // the file type bits of its mode; 0 if it is not a file
}

func newSink(out io.Writer) sink {
	s := sink{out: out}
	var st unix.Stat_t
	if f, ok := out.(*os.File); ok && unix.Fstat(int(f.Fd()), &st) == nil {
		s.fd, s.kind = int(f.Fd()), st.Mode&unix.S_IFMT
	}
	return s
}

// queued tells whether a program reads the other end. Node.js gives its children sockets instead of pipes.
func (s sink) queued() bool { return s.kind == unix.S_IFIFO || s.kind == unix.S_IFSOCK }

// watch calls gone when the other end is closed, until stop.
func (s sink) watch(gone func()) (stop func(), err error) {
	if !s.queued() {
		return func() {}, nil
	}
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		fds := []unix.PollFd{{Fd: int32(s.fd)}, {Fd: int32(r.Fd())}} // errors and hang-ups need not be asked for
		for {
			if _, err := unix.Poll(fds, -1); !errors.Is(err, unix.EINTR) {
				break
			}
		}
		if fds[0].Revents != 0 {
			gone()
		}
	}()
	return func() {
		w.Close()
		<-done
		r.Close()
	}, nil
}

// deliver writes a message and returns nil once it was read from a pipe or socket, is on the disk of a file, or was
// written to anything else.
func (s sink) deliver(ctx context.Context, frame []byte) error {
	if s.kind == unix.S_IFIFO {
		// A message that does not fit is cut off if dcctl ends. That stays so where the pipe may not grow.
		if size, err := unix.FcntlInt(uintptr(s.fd), unix.F_GETPIPE_SZ, 0); err == nil && size < len(frame) {
			_, _ = unix.FcntlInt(uintptr(s.fd), unix.F_SETPIPE_SZ, len(frame))
		}
	}
	write := func() error {
		_, err := s.out.Write(frame)
		return err
	}
	if s.kind == unix.S_IFREG { // not interrupted, so that the file has whole messages
		if err := write(); err != nil {
			return err
		}
		if err := unix.Fdatasync(s.fd); !errors.Is(err, unix.EINVAL) { // EINVAL: it cannot be synced
			return os.NewSyscallError("fdatasync", err)
		}
		return nil
	}
	writing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(lastWriteWait, cancel) })()
	if err := until(writing, write); err != nil || !s.queued() {
		return err
	}
	return s.drain(ctx)
}

// drain waits until nothing is left to be read.
func (s sink) drain(ctx context.Context) error {
	for began := time.Now(); ; {
		ended := ctx.Err() // first: a reader may have read all and left since the last look
		left, err := s.unread()
		if err != nil || left == 0 {
			return err
		}
		if ended != nil {
			return ended
		}
		retry.Sleep(ctx, min(max(time.Since(began)/4, minDrainPoll), maxDrainPoll))
	}
}

// unread is above zero while the other end has not read everything (pipe(7), unix(7)).
func (s sink) unread() (int, error) {
	if s.kind == unix.S_IFIFO {
		n, err := unix.IoctlGetUint32(s.fd, unix.TIOCINQ)
		return int(n), os.NewSyscallError("ioctl", err)
	}
	n, err := unix.IoctlGetUint32(s.fd, unix.SIOCOUTQ)
	if err != nil || n > 0 {
		return int(n), os.NewSyscallError("ioctl", err)
	}
	// Closing a socket empties its queue too, but leaves an error at this end if something was unread.
	if code, err := unix.GetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_ERROR); err != nil || code != 0 {
		return 0, exitReaderGone
	}
	return 0, nil
}
