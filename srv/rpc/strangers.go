package rpc

import (
	"container/list"
	"net"
	"sync"
	"time"
)

// StrangerLimits bound the connections whose peer has shown no certificate. All must be positive.
type StrangerLimits struct {
	Handshakes  int           // connections whose TLS handshake is under way
	Connections int           // connections that completed it without a certificate
	Life        time.Duration // after which one of the latter is closed, whatever it does
}

// Strangers is a listener for the connections that complete their handshake without a certificate. gRPC's limits are
// per server, so these get a server of their own. See [MuxServer.CredentialsWithStrangers].
type Strangers struct {
	addr                 net.Addr
	life                 time.Duration
	handshakes, admitted connSet
	next                 chan net.Conn
	closed               chan struct{}
	closing              sync.Once
}

var _ net.Listener = (*Strangers)(nil)

// NewStrangers makes the listener for the strangers that connect to addr.
func NewStrangers(addr net.Addr, limits StrangerLimits) *Strangers {
	return &Strangers{
		addr: addr, life: limits.Life, next: make(chan net.Conn), closed: make(chan struct{}),
		handshakes: connSet{limit: limits.Handshakes}, admitted: connSet{limit: limits.Connections},
	}
}

// Accept implements net.Listener.
func (s *Strangers) Accept() (net.Conn, error) {
	select {
	case c := <-s.next:
		return c, nil
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener. Connections that were accepted are their server's to close.
func (s *Strangers) Close() error {
	s.closing.Do(func() { close(s.closed) })
	return nil
}

// Addr implements net.Listener.
func (s *Strangers) Addr() net.Addr { return s.addr }

// take passes conn, the TLS connection over raw, to Accept. Limits close raw, since closing conn may wait for the peer.
func (s *Strangers) take(conn, raw net.Conn) {
	c := &strangerConn{Conn: conn, remove: s.admitted.add(raw)}
	c.expiry = time.AfterFunc(s.life, func() { _ = raw.Close() })
	select {
	case s.next <- c:
	case <-s.closed:
		_ = raw.Close()
		_ = c.Close()
	}
}

type strangerConn struct {
	net.Conn
	expiry *time.Timer
	remove func()
}

func (c *strangerConn) Close() error {
	defer c.remove()
	defer c.expiry.Stop()
	return c.Conn.Close()
}

// A connSet holds a bounded number of connections. When it is full, the oldest is closed. Refusing the newest instead
// would let idle connections keep everybody else out.
type connSet struct {
	limit int

	mu    sync.Mutex
	conns list.List // of net.Conn, oldest first
}

// add puts c into the set; remove takes it out without closing it, and may be called more than once.
func (s *connSet) add(c net.Conn) (remove func()) {
	var oldest net.Conn
	s.mu.Lock()
	if s.conns.Len() >= s.limit {
		oldest, _ = s.conns.Remove(s.conns.Front()).(net.Conn)
	}
	e := s.conns.PushBack(c)
	s.mu.Unlock()
	if oldest != nil {
		_ = oldest.Close()
	}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.conns.Remove(e)
	}
}
