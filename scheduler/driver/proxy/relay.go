package proxy

import (
	"cmp"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	dialTimeout      = 3 * time.Second
	handshakeTimeout = 10 * time.Second // up to the server's status
	resetTimeout     = 5 * time.Second  // for one peer to take what the other had sent before it went away
	bufferBytes      = 32 << 10
)

// A leg is one of the two connections that make up a relayed one.
type leg struct {
	stream interface {
		io.ReadWriter
		CloseWrite() error
	}
	socket *net.TCPConn // the stream itself, or what is below its TLS
}

func plainLeg(c *net.TCPConn) leg { return leg{&plainStream{TCPConn: c}, c} }

// A plainStream is a connection without TLS. The kernel reports a reset only once. If a write gets that error, a read
// finds an ordinary end, which must not be passed on as one.
type plainStream struct {
	*net.TCPConn
	writing sync.Mutex
	failure error // of a write
}

func (s *plainStream) Write(b []byte) (int, error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	n, err := s.TCPConn.Write(b)
	if err != nil && !errors.Is(err, unix.EPIPE) { // EPIPE: the peer had ended its stream, or a read has the error
		s.failure = err
	}
	return n, err
}

func (s *plainStream) Read(b []byte) (int, error) {
	n, err := s.TCPConn.Read(b)
	if err == io.EOF && s.isClosed() { // then no write blocks, but one may be about to note its error
		s.writing.Lock()
		defer s.writing.Unlock()
		err = cmp.Or(s.failure, err)
	}
	return n, err
}

// isClosed tells whether the connection has ended in both directions.
func (s *plainStream) isClosed() (closed bool) {
	if raw, err := s.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			closed = err == nil && info.State == unix.BPF_TCP_CLOSE
		})
	}
	return closed
}

// dial connects in a namespace; nil is the host's.
func dial(in namespace, network, address string) (*net.TCPConn, error) {
	return dialFor(dialTimeout, in, network, address)
}

func dialFor(timeout time.Duration, in namespace, network, address string) (*net.TCPConn, error) {
	c, err := (&net.Dialer{Timeout: timeout, Control: in}).Dial(network, address)
	if err != nil {
		return nil, err
	}
	resetOnClose(c.(*net.TCPConn))
	return c.(*net.TCPConn), nil
}

// resetOnClose holds for a connection until all that it is to send has been written. So a transfer that is cut short,
// even by the death of the proxy, does not look complete.
func resetOnClose(c *net.TCPConn) { _ = c.SetLinger(0) }

func flushOnClose(c *net.TCPConn) { _ = c.SetLinger(-1) }

// relay copies in both directions, passes on the end of each, and closes both legs.
func relay(a, b leg, grace time.Duration) {
	closeBoth := func() {
		a.socket.Close()
		b.socket.Close()
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		if pipe(a, b, grace) != nil {
			closeBoth()
		}
	}()
	if pipe(b, a, grace) != nil {
		closeBoth()
	}
	<-done
	closeBoth()
}

// pipe copies one direction, and gives the error of reading. If writing fails, the other direction still passes on
// what that peer has sent, but only for the time of grace: its reader may itself be waiting to write.
func pipe(to, from leg, grace time.Duration) error {
	for buffer := make([]byte, bufferBytes); ; {
		n, err := from.stream.Read(buffer)
		if n > 0 {
			if _, err := to.stream.Write(buffer[:n]); err != nil {
				_ = from.socket.SetWriteDeadline(time.Now().Add(grace))
				return nil
			}
		}
		if err == io.EOF {
			if to.stream.CloseWrite() == nil {
				flushOnClose(to.socket)
			}
			return nil
		} else if err != nil {
			return err
		}
	}
}

// A transport is the connection below TLS.
type transport struct{ net.Conn }

var errTruncated = errors.New("the connection ended without the peer's close_notify")

// Read keeps package tls from taking the end of the TCP stream, which anybody on the way can forge, for the peer's.
func (t transport) Read(b []byte) (int, error) {
	n, err := t.Conn.Read(b)
	if err == io.EOF {
		err = errTruncated
	}
	return n, err
}

// SetWriteDeadline does nothing. Package tls would give close_notify five seconds, and so break the end of a transfer
// whose reader pauses.
func (transport) SetWriteDeadline(time.Time) error { return nil }
