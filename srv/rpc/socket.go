package rpc

import (
	"io"
	"net"
	"os"
	"syscall"
	"unsafe"
)

// A socket is a TCP connection whose reads and writes are not announced to Go's scheduler. They cannot block: the descriptor is non-blocking, and waiting is
// the poller's business. Package net announces them all the same, and the first after a pause wakes the runtime's monitor thread, which then
// looks in every 70 us until the process is idle again. A node that goes from message to message paid a tenth of its time for that. The monitor still wakes
// for any other system call, a collection, and the next timer.
//
// One goroutine at a time may read, and one write.
type socket struct {
	net.Conn
	raw     syscall.RawConn
	in, out transfer
}

// A transfer is one direction of a socket.
type transfer struct {
	call uintptr // read or write
	try  func(fd uintptr) (done bool)

	b     []byte
	n     int
	errno syscall.Errno
}

// newSocket gives c itself unless it is a TCP connection.
func newSocket(c net.Conn) net.Conn {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return c
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return c
	}
	s := &socket{Conn: c, raw: raw, in: transfer{call: syscall.SYS_READ}, out: transfer{call: syscall.SYS_WRITE}}
	s.in.try, s.out.try = s.in.once, s.out.once // made here, so that a call allocates nothing
	return s
}

func (s *socket) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	n, err := s.in.do("read", s.raw.Read, b)
	if n == 0 && err == nil {
		err = io.EOF
	}
	return n, err
}

func (s *socket) Write(b []byte) (written int, err error) {
	for n := 0; written < len(b) && err == nil; written += n {
		n, err = s.out.do("write", s.raw.Write, b[written:])
	}
	return written, err
}

// do moves some of b, which is not empty, as soon as the socket is ready.
func (t *transfer) do(name string, whenReady func(func(uintptr) bool) error, b []byte) (int, error) {
	t.b = b
	err := whenReady(t.try)
	t.b = nil
	switch {
	case err != nil:
		return 0, err
	case t.errno != 0:
		return 0, os.NewSyscallError(name, t.errno)
	}
	return t.n, nil
}

func (t *transfer) once(fd uintptr) (done bool) {
	for {
		n, _, errno := syscall.RawSyscall(t.call, fd, uintptr(unsafe.Pointer(&t.b[0])), uintptr(len(t.b)))
		if t.n, t.errno = int(n), errno; errno != syscall.EINTR {
			return errno != syscall.EAGAIN
		}
	}
}
