package cluster

import (
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

// latency is how long bytes take through memory. Without it, virtual time would stand still while nodes talk.
const latency = 200 * time.Microsecond

// memory stands in for TCP in virtual time, which does not advance while a goroutine waits for the kernel.
type memory struct {
	mu        sync.Mutex
	listeners map[string]*memoryListener
	lastPort  uint16
}

func (m *memory) listen(address string) (net.Listener, error) {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if at.Port() == 0 {
		m.lastPort++
		at = netip.AddrPortFrom(at.Addr(), m.lastPort)
	}
	if l := m.listeners[at.String()]; l != nil && !l.isClosed() {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Addr: l.address, Err: syscall.EADDRINUSE}
	}
	l := newMemoryListener(net.TCPAddrFromAddrPort(at))
	m.listeners[at.String()] = l
	return l, nil
}

func (m *memory) dial(address string) (net.Conn, error) {
	m.mu.Lock()
	l := m.listeners[address]
	m.mu.Unlock()
	time.Sleep(latency)
	if l == nil {
		return nil, errRefused
	}
	return l.dial()
}

var errRefused = &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}

type memoryListener struct {
	address net.Addr
	changed sync.Cond

	mu      sync.Mutex
	backlog []net.Conn
	closed  bool
}

func newMemoryListener(address net.Addr) *memoryListener {
	l := &memoryListener{address: address}
	l.changed.L = &l.mu
	return l
}

func (l *memoryListener) dial() (net.Conn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil, errRefused
	}
	up, down, caller := newStream(), newStream(), &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}
	l.backlog = append(l.backlog, &memoryConn{in: up, out: down, local: l.address, remote: caller})
	l.changed.Signal()
	return &memoryConn{in: down, out: up, local: caller, remote: l.address}, nil
}

func (l *memoryListener) Accept() (net.Conn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for !l.closed && len(l.backlog) == 0 {
		l.changed.Wait()
	}
	if l.closed {
		return nil, net.ErrClosed
	}
	c := l.backlog[0]
	l.backlog = l.backlog[1:]
	return c, nil
}

func (l *memoryListener) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.backlog {
		_ = c.Close() // cannot fail
	}
	l.backlog, l.closed = nil, true
	l.changed.Broadcast()
	return nil
}

func (l *memoryListener) isClosed() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.closed
}

func (l *memoryListener) Addr() net.Addr { return l.address }

// A stream is one direction of a connection. It takes any amount, because a writer that blocked would hold the mutex of
// its TLS connection, and virtual time does not advance while a goroutine waits for a mutex.
type stream struct {
	changed sync.Cond

	mu           sync.Mutex
	packets      []packet
	deadline     time.Time // of the reader
	readerClosed bool
	writerClosed bool
}

type packet struct {
	data    []byte
	arrives time.Time
}

func newStream() *stream {
	s := &stream{}
	s.changed.L = &s.mu
	return s
}

func (s *stream) change(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
	s.changed.Broadcast()
}

// waitLocked waits for a change, but not beyond until, if that is set.
func (s *stream) waitLocked(until time.Time) {
	if !until.IsZero() {
		defer time.AfterFunc(time.Until(until), func() { s.change(func() {}) }).Stop()
	}
	s.changed.Wait()
}

type memoryConn struct {
	in, out       *stream
	local, remote net.Addr
}

func (c *memoryConn) Read(b []byte) (int, error) {
	s := c.in
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		switch now := time.Now(); {
		case s.readerClosed:
			return 0, net.ErrClosed
		case !s.deadline.IsZero() && !now.Before(s.deadline):
			return 0, os.ErrDeadlineExceeded
		case len(s.packets) == 0 && s.writerClosed:
			return 0, io.EOF
		case len(s.packets) == 0:
			s.waitLocked(s.deadline)
		case now.Before(s.packets[0].arrives):
			s.waitLocked(s.packets[0].arrives)
		default:
			return s.takeLocked(b, now), nil
		}
	}
}

// takeLocked fills b with all that has arrived, as a socket does.
func (s *stream) takeLocked(b []byte, now time.Time) (n int) {
	for n < len(b) && len(s.packets) > 0 && !now.Before(s.packets[0].arrives) {
		first := &s.packets[0]
		copied := copy(b[n:], first.data)
		if n, first.data = n+copied, first.data[copied:]; len(first.data) == 0 {
			s.packets = s.packets[1:]
		}
	}
	return n
}

func (c *memoryConn) Write(b []byte) (n int, err error) {
	s := c.out
	s.change(func() {
		switch {
		case s.writerClosed:
			err = net.ErrClosed
		case s.readerClosed:
			// The writer learns of it by reading. After a failed write, gRPC retries calls without a pause until its
			// reader has seen the end too, and virtual time would stand still before the last packets arrive.
			n = len(b)
		case len(b) > 0:
			s.packets, n = append(s.packets, packet{append([]byte(nil), b...), time.Now().Add(latency)}), len(b)
		}
	})
	return n, err
}

func (c *memoryConn) Close() error {
	c.in.change(func() { c.in.readerClosed, c.in.packets = true, nil })
	c.out.change(func() { c.out.writerClosed = true })
	return nil
}

func (c *memoryConn) SetReadDeadline(t time.Time) error {
	c.in.change(func() { c.in.deadline = t })
	return nil
}

func (c *memoryConn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *memoryConn) SetWriteDeadline(time.Time) error { return nil }
func (c *memoryConn) LocalAddr() net.Addr              { return c.local }
func (c *memoryConn) RemoteAddr() net.Addr             { return c.remote }
