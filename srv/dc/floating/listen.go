package floating

import (
	"cmp"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// TaskSocket is in the working directory of the S3 endpoint. The daemon dials it, and sends the addresses at which
	// to listen as arrays of JSON.
	TaskSocket = "addresses.sock"
	// acceptPause follows a failure to accept, as when the process has no descriptor left.
	acceptPause = 100 * time.Millisecond
)

// FreeBind is a Control function of net.ListenConfig, which lets a socket have an address before the machine has it.
// The option of IPv4 serves both families.
func FreeBind(_, _ string, socket syscall.RawConn) (err error) {
	closed := socket.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) })
	return cmp.Or(closed, err)
}

// A Listener accepts the connections of a TCP listener, and those for its port at further addresses.
type Listener struct {
	base      net.Listener
	open      func(netip.AddrPort) (net.Listener, error)
	accepted  chan net.Conn
	closed    chan struct{}
	accepting sync.WaitGroup

	mu      sync.Mutex
	further map[netip.Addr]net.Listener // nil after Close
}

// NewListener takes base over. open must use [FreeBind].
func NewListener(base net.Listener, open func(netip.AddrPort) (net.Listener, error)) *Listener {
	l := &Listener{
		base: base, open: open, accepted: make(chan net.Conn), closed: make(chan struct{}),
		further: map[netip.Addr]net.Listener{},
	}
	l.accepting.Go(func() { l.accept(base) })
	return l
}

// Set replaces the further addresses. After an error it may be repeated, for those that could not be opened.
func (l *Listener) Set(ips []netip.Addr) (failures error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for ip, socket := range l.further {
		if !slices.Contains(ips, ip) {
			_ = socket.Close()
			delete(l.further, ip)
		}
	}
	for _, ip := range ips {
		if l.further == nil || l.further[ip] != nil {
			continue
		}
		socket, err := l.open(netip.AddrPortFrom(ip, l.base.Addr().(*net.TCPAddr).AddrPort().Port()))
		if err != nil {
			failures = errors.Join(failures, err)
			continue
		}
		l.further[ip] = socket
		l.accepting.Go(func() { l.accept(socket) })
	}
	return failures
}

func (l *Listener) accept(socket net.Listener) {
	for {
		conn, err := socket.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil {
			time.Sleep(acceptPause)
			continue
		}
		select {
		case l.accepted <- conn:
		case <-l.closed:
			_ = conn.Close()
		}
	}
}

// Accept implements net.Listener.
func (l *Listener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.accepted:
		return conn, nil
	case <-l.closed:
		return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: l.Addr(), Err: net.ErrClosed}
	}
}

// Addr is that of the first listener.
func (l *Listener) Addr() net.Addr { return l.base.Addr() }

// Close closes all sockets.
func (l *Listener) Close() error {
	l.mu.Lock()
	further := l.further
	l.further = nil
	l.mu.Unlock()
	if further == nil {
		return net.ErrClosed
	}
	close(l.closed)
	for socket := range maps.Values(further) {
		_ = socket.Close()
	}
	err := l.base.Close()
	l.accepting.Wait()
	return err
}
