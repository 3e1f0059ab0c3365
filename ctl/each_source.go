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

// peekBytes is the size to which a pipe is enlarged. It then holds unaskedBytes even if its pages are half empty.
const peekBytes = 4 * unaskedBytes

// An inputSource reads the next bytes of the input. If there are none yet, it returns 0 after a short wait. It repeats
// io.EOF.
type inputSource func(ctx context.Context, p []byte) (int, error)

// openInput returns a source that takes as little as it can from the next reader of r, or nil if there is no input.
func openInput(r io.Reader) inputSource {
	f, isFile := r.(*os.File)
	if r == nil {
		return nil
	} else if !isFile {
		return readerSource(r)
	}
	info, err := f.Stat()
	null, _ := os.Stat(os.DevNull)
	if err != nil || info.IsDir() || os.SameFile(info, null) {
		return nil
	}
	fd := int(f.Fd())
	flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	if _, err := unix.IoctlGetTermios(fd, unix.TCGETS); err == nil || flags&unix.O_ACCMODE == unix.O_WRONLY {
		return nil
	}
	if info.Mode()&os.ModeNamedPipe != 0 {
		if pollNow(fd, unix.POLLIN) == unix.POLLHUP {
			return nil
		}
		return (&pipePeeker{fd: fd, consume: readerSource(f)}).read
	}
	if off, err := f.Seek(0, io.SeekCurrent); err == nil && info.Mode().IsRegular() && info.Size() > 0 {
		r = io.NewSectionReader(f, off, maxEachInput+1) // which leaves the shared offset alone
	}
	return readerSource(r)
}

// readerSource reads only when asked. A read that is blocked at the end goes with the process.
func readerSource(r io.Reader) inputSource {
	var pending chan ending
	var last ending
	return func(_ context.Context, p []byte) (int, error) {
		if len(last.text) == 0 && last.err == nil {
			if pending == nil {
				pending = make(chan ending, 1)
				go func(to chan<- ending, buffer []byte) {
					n, err := r.Read(buffer)
					to <- ending{buffer[:n], err}
				}(pending, make([]byte, min(len(p), unaskedBytes)))
			}
			select {
			case last = <-pending:
				pending = nil
			case <-time.After(stdinPoll):
			}
		}
		n := copy(p, last.text)
		if last.text = last.text[n:]; n > 0 {
			return n, nil
		}
		return 0, last.err
	}
}

// A pipePeeker reads a pipe with tee(2), which leaves the data in it. It starts to consume only when it has given all
// of a full pipe and is asked for more.
type pipePeeker struct {
	fd        int
	given     int // bytes at the start of the pipe that have been returned
	consuming bool
	consume   inputSource
}

func (k *pipePeeker) read(ctx context.Context, p []byte) (int, error) {
	if k.consuming {
		n, err := k.consume(ctx, p)
		skip := min(n, k.given)
		k.given -= skip
		return copy(p, p[skip:n]), err
	}
	closed := pollNow(k.fd, unix.POLLIN)&unix.POLLHUP != 0 // before the look, or the last bytes could be missed
	data, full, err := peek(k.fd)
	switch {
	case len(data) > k.given:
		n := copy(p, data[k.given:])
		k.given += n
		return n, nil
	case err == nil && closed:
		return 0, io.EOF
	case err != nil || full:
		k.consuming = true
	default:
		retry.Sleep(ctx, stdinPoll)
	}
	return 0, nil
}

// peek returns what is in a pipe, and whether its writer has to wait.
func peek(fd int) (data []byte, full bool, err error) {
	size, _ := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0)
	if larger, err := unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, max(size, peekBytes)); err == nil {
		size = larger
	}
	var twin [2]int
	if err := unix.Pipe2(twin[:], unix.O_CLOEXEC); err != nil {
		return nil, false, err
	}
	defer unix.Close(twin[0])
	defer unix.Close(twin[1])
	if _, err := unix.FcntlInt(uintptr(twin[1]), unix.F_SETPIPE_SZ, size); err != nil {
		return nil, false, err
	}
	n, err := unix.Tee(fd, twin[1], size, unix.SPLICE_F_NONBLOCK)
	switch {
	case errors.Is(err, unix.EINTR):
		return peek(fd)
	case errors.Is(err, unix.EAGAIN):
		return nil, false, nil
	case err != nil:
		return nil, false, err
	case n == 0:
		return nil, false, io.EOF
	}
	data, full = make([]byte, n), pollNow(twin[1], unix.POLLOUT) == 0
	if got, _ := unix.Read(twin[0], data); got != len(data) {
		return nil, false, io.ErrUnexpectedEOF
	}
	return data, full, nil
}

func pollNow(fd int, events int16) int16 {
	fds := []unix.PollFd{{Fd: int32(fd), Events: events}}
	_, _ = unix.Poll(fds, 0) // it is interrupted only if there is no event
	return fds[0].Revents
}
