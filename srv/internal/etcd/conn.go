package etcd

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"missingos/srv/dc"
)

// http2Start begins the preface of HTTP/2, and no request of HTTP/1.1.
const http2Start = "PRI "

// A conn is a client's connection.
type conn struct {
	net.Conn
	secure bool
	caller Caller // always fails if the login was refused
	unread []byte // what was read to tell the protocols apart
	// end makes serveConn close the connection. It does not block.
	end context.CancelFunc
}

type connKey struct{}

// connOf returns the connection of a call.
func connOf(ctx context.Context) *conn { return ctx.Value(connKey{}).(*conn) }

func (c *conn) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

func (c *conn) Close() error {
	defer c.end()
	return c.Conn.Close()
}

// serveConn authenticates a client, passes its connection to the server of its protocol, and waits for its end. A
// client that is refused keeps the connection for a short time, so that its calls can be told so.
func (s *Server) serveConn(ctx context.Context, nc net.Conn, forRPC, forWeb *handoff) {
	ctx, end := context.WithCancel(ctx)
	defer end()
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { _ = nc.Close() })()
	login := time.AfterFunc(dc.EtcdLoginTimeout, end)
	defer login.Stop()

	c := &conn{Conn: nc, end: end, unread: make([]byte, len(http2Start))}
	if _, err := io.ReadFull(nc, c.unread); err != nil { // with TLS, this makes the handshake
		return
	}
	var certificate *x509.Certificate
	if t, ok := nc.(*tls.Conn); ok {
		c.secure = true
		if chain := t.ConnectionState().PeerCertificates; len(chain) > 0 {
			certificate = chain[0]
		}
	}
	var err error
	switch c.caller, err = s.cfg.Login(ctx, certificate); {
	case err == nil:
		login.Stop()
	case errors.Is(err, dc.Denied):
		c.caller = func(context.Context) (dc.Principal, error) { return dc.Principal{}, err }
	default: // nothing is decided, so the client must connect again
		s.cfg.Log.Debug("cannot authenticate an etcd client", "from", nc.RemoteAddr().String(), "err", err)
		return
	}
	to := forWeb
	if string(c.unread) == http2Start {
		to = forRPC
	}
	select {
	case to.conns <- c:
		<-ctx.Done()
	case <-ctx.Done():
	}
}

// A handoff is the listener of a server that gets its connections from serveConn.
type handoff struct {
	addr   net.Addr
	conns  chan *conn
	closed chan struct{}
	once   sync.Once
}

func newHandoff(addr net.Addr) *handoff {
	return &handoff{addr: addr, conns: make(chan *conn), closed: make(chan struct{})}
}

func (h *handoff) Accept() (net.Conn, error) {
	select {
	case c := <-h.conns:
		return c, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

func (h *handoff) Close() error {
	h.once.Do(func() { close(h.closed) })
	return nil
}

func (h *handoff) Addr() net.Addr { return h.addr }
