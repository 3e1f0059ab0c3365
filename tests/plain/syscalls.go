package main

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const chunkBytes = 64 << 10

// openSource avoids package os, which makes further calls on each file.
func (c call) openSource(flags int) (int, error) {
	if c.request != "" {
		flags |= unix.O_RDWR
	}
	fd, err := uninterrupted(func() (int, error) { return unix.Open(c.src, flags|unix.O_CLOEXEC, 0) })
	if err == nil && c.request != "" {
		if err = writeAll(fd, []byte(c.request+"\n")); err != nil {
			_ = unix.Close(fd)
		}
	}
	return fd, err
}

// ends are the descriptors between which a way moves bytes.
type ends struct{ in, out int }

func bySystemCall(name string, c call) (err error) {
	var e ends
	flags := 0
	if name == "epoll-edge" {
		flags = unix.O_NONBLOCK
	}
	if e.in, err = c.openSource(flags); err != nil {
		return err
	}
	defer unix.Close(e.in)
	if e.out, err = unix.Open(c.dst, unix.O_WRONLY|unix.O_CREAT|unix.O_TRUNC, 0o644); err != nil {
		return err
	}
	return errors.Join(e.move(name), unix.Close(e.out))
}

func (e ends) move(name string) error {
	switch name {
	case "read-1":
		return repeat(e.read(1))
	case "read-1000":
		return repeat(e.read(1000))
	case "read-4096":
		return repeat(e.read(4096))
	case "read-1M", "write":
		return repeat(e.read(1 << 20))
	case "pread":
		return e.pread()
	case "readv":
		return repeat(e.via(chunkBytes, e.readv))
	case "sendfile":
		return repeat(e.sendfile)
	case "splice":
		return e.splice()
	case "copy_file_range":
		return repeat(e.orRead(func() (int, error) { return unix.CopyFileRange(e.in, nil, e.out, nil, 1<<30, 0) }))
	case "mmap-private":
		return e.mmap(unix.MAP_PRIVATE)
	case "mmap-shared":
		return e.mmap(unix.MAP_SHARED)
	case "poll-read":
		return repeat(e.pollAndRead)
	case "writev", "pieces-thirds", "pieces-words", "pieces-end":
		return e.writePieces(name)
	}
	if err := writeAll(e.out, []byte("open\n")); err != nil {
		return err
	}
	switch name {
	case "reread", "read-on":
		return untilFed(e.read(chunkBytes))
	case "fstat-read":
		return untilFed(e.readIfGrown)
	case "resend":
		return untilFed(e.sendfile)
	case "poll":
		return e.waitAndRead(e.poll)
	case "select":
		return e.waitAndRead(e.selectRead)
	case "epoll":
		return e.epoll(unix.EPOLLIN)
	case "epoll-edge":
		return e.epoll(unix.EPOLLIN | unix.EPOLLET)
	}
	panic("no way " + name)
}

// A step moves some bytes, and returns their number.
type step = func() (int, error)

func repeat(s step) error {
	for {
		if n, err := uninterrupted(s); n <= 0 || err != nil {
			return err
		}
	}
}

// uninterrupted repeats a call that a signal of Go's runtime has interrupted.
func uninterrupted(s step) (int, error) {
	for {
		if n, err := s(); !errors.Is(err, unix.EINTR) {
			return n, err
		}
	}
}

func writeAll(fd int, data []byte) error {
	for len(data) > 0 {
		n, err := uninterrupted(func() (int, error) { return unix.Write(fd, data) })
		if err != nil {
			return err
		}
		data = data[n:]
	}
	return nil
}

func (e ends) via(size int, read func([]byte) (int, error)) step {
	buf := make([]byte, size)
	return func() (int, error) {
		n, err := read(buf)
		if err != nil {
			return 0, err
		}
		return n, writeAll(e.out, buf[:n])
	}
}

func (e ends) read(size int) step {
	return e.via(size, func(b []byte) (int, error) { return unix.Read(e.in, b) })
}

func (e ends) readv(b []byte) (int, error) { return unix.Readv(e.in, [][]byte{b[:3], b[3:]}) }

func (e ends) pread() error {
	offset, err := unix.Seek(e.in, 0, io.SeekCurrent)
	if err != nil {
		return err
	}
	return repeat(e.via(5000, func(b []byte) (int, error) {
		n, err := unix.Pread(e.in, b, offset)
		offset += int64(max(n, 0))
		return n, err
	}))
}

// orRead goes on with read(2) after EXDEV, which copy_file_range gives for regular files too.
func (e ends) orRead(s step) step {
	return func() (int, error) {
		n, err := s()
		if errors.Is(err, unix.EXDEV) {
			s = e.read(chunkBytes)
			return s()
		}
		return n, err
	}
}

func (e ends) sendfile() (int, error) { return unix.Sendfile(e.out, e.in, nil, 1<<24) }

func (e ends) splice() error {
	var pipe [2]int
	if err := unix.Pipe(pipe[:]); err != nil {
		return err
	}
	defer unix.Close(pipe[0])
	defer unix.Close(pipe[1])
	splice := func(from, to, size int) (int, error) {
		return uninterrupted(func() (int, error) {
			n, err := unix.Splice(from, nil, to, nil, size, 0)
			return int(n), err
		})
	}
	return repeat(func() (int, error) {
		n, err := splice(e.in, pipe[1], chunkBytes)
		for left, moved := n, 0; left > 0 && err == nil; left -= moved {
			moved, err = splice(pipe[0], e.out, left)
		}
		return n, err
	})
}

// mmap leaves the access to write(2), so a page that cannot be read is EFAULT and not SIGBUS.
func (e ends) mmap(flags int) error {
	var st unix.Stat_t
	if err := unix.Fstat(e.in, &st); err != nil {
		return err
	}
	data, err := unix.Mmap(e.in, 0, int(st.Size), unix.PROT_READ, flags)
	if err != nil {
		return err
	}
	return errors.Join(writeAll(e.out, data), unix.Munmap(data))
}

func (e ends) writePieces(name string) error {
	data := make([]byte, 1<<20)
	size, err := unix.Read(e.in, data)
	if err != nil {
		return err
	}
	data = data[:size]
	pieces := slices.Collect(slices.Chunk(data, size/3+1))
	switch name {
	case "writev":
		n, err := unix.Writev(e.out, pieces)
		if err != nil {
			return err
		}
		pieces = [][]byte{data[n:]}
	case "pieces-words":
		pieces = bytes.SplitAfter(data, []byte(" "))
	case "pieces-end": // the first piece is a valid request with another meaning
		pieces = [][]byte{data[:size-2], data[size-2 : size-1], data[size-1:]}
	}
	for _, piece := range pieces {
		if err := writeAll(e.out, piece); err != nil {
			return err
		}
	}
	return nil
}

func (e ends) readIfGrown() (int, error) {
	var st unix.Stat_t
	offset, err := unix.Seek(e.in, 0, io.SeekCurrent)
	if err = errors.Join(err, unix.Fstat(e.in, &st)); err != nil || st.Size <= offset {
		return 0, err
	}
	return e.read(int(st.Size - offset))()
}

func (e ends) pollAndRead() (int, error) {
	if _, err := e.poll(waitTimes[0]); err != nil {
		return 0, err
	}
	return e.read(chunkBytes)()
}

// waitAndRead reads two lines when wait reports them, and prints what wait reports between them.
func (e ends) waitAndRead(wait func(time.Duration) (ready int, err error)) error {
	for i, timeout := range waitTimes {
		ready, err := uninterrupted(func() (int, error) { return wait(timeout) })
		switch {
		case err != nil:
		case ready == 0:
			err = writeAll(e.out, []byte("idle\n"))
		case i == 1:
			err = writeAll(e.out, []byte("ready\n"))
		default:
			_, err = uninterrupted(e.read(chunkBytes))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (e ends) poll(timeout time.Duration) (int, error) {
	return unix.Poll([]unix.PollFd{{Fd: int32(e.in), Events: unix.POLLIN}}, int(timeout.Milliseconds()))
}

func (e ends) selectRead(timeout time.Duration) (int, error) {
	var set unix.FdSet
	set.Set(e.in)
	limit := unix.NsecToTimeval(timeout.Nanoseconds())
	return unix.Select(e.in+1, &set, nil, nil, &limit)
}

func (e ends) epoll(events uint32) error {
	fd, err := unix.EpollCreate1(0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := unix.EpollCtl(fd, unix.EPOLL_CTL_ADD, e.in, &unix.EpollEvent{Events: events}); err != nil {
		return err
	}
	return e.waitAndRead(func(timeout time.Duration) (int, error) {
		return unix.EpollWait(fd, make([]unix.EpollEvent, 1), int(timeout.Milliseconds()))
	})
}
