package gateway

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/floating"
	"missingos/srv/s3state"
)

const certificateRefresh = time.Minute

// Listen listens on an address that the other nodes of a local cluster may share.
func Listen(ctx context.Context, address string) (net.Listener, error) {
	return (&net.ListenConfig{Control: sharePort}).Listen(ctx, "tcp", address)
}

// ListenFloating listens on an address that the machine need not have. The next server may share it.
func ListenFloating(ctx context.Context, at netip.AddrPort) (net.Listener, error) {
	config := net.ListenConfig{Control: func(network, address string, c syscall.RawConn) error {
		return cmp.Or(sharePort(network, address, c), floating.FreeBind(network, address, c))
	}}
	return config.Listen(ctx, "tcp", at.String())
}

func sharePort(_, _ string, c syscall.RawConn) (err error) {
	failed := c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
	})
	return cmp.Or(failed, err)
}

type listener struct {
	net.Listener
	tls *tls.Config // nil for plain HTTP
}

func (l listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	} else if l.tls == nil {
		return idleConn{c}, nil
	}
	below := &batchedConn{Conn: idleConn{c}}
	return tlsConn{tls.Server(below, l.tls), below}, nil
}

// An idleConn ends when it makes no progress. A deadline for a whole request would limit its size.
type idleConn struct{ net.Conn }

func (c idleConn) Read(p []byte) (int, error) {
	_ = c.SetReadDeadline(time.Now().Add(idleTimeout)) // it fails only if the read does
	return c.Conn.Read(p)
}

func (c idleConn) Write(p []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(idleTimeout))
	return c.Conn.Write(p)
}

// A tlsConn sends the records of a write in few system calls. crypto/tls makes one for every 16 KiB.
type tlsConn struct {
	*tls.Conn
	below *batchedConn
}

var batches = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, 128<<10) }}

func (c tlsConn) Write(p []byte) (int, error) {
	if err := c.Handshake(); err != nil { // its messages must not wait in a batch
		return 0, err
	}
	batch := batches.Get().(*bufio.Writer)
	defer batches.Put(batch)
	batch.Reset(c.below.Conn)
	c.below.use(batch)
	n, err := c.Conn.Write(p)
	c.below.use(nil)
	return n, cmp.Or(err, batch.Flush())
}

type batchedConn struct {
	net.Conn
	mu    sync.Mutex // a Close on another goroutine also writes
	batch *bufio.Writer
}

func (c *batchedConn) use(batch *bufio.Writer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.batch = batch
}

func (c *batchedConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.batch != nil {
		return c.batch.Write(p)
	}
	return c.Conn.Write(p)
}

// newTLSConfig renews its certificate during a handshake, so that an idle server does nothing.
func newTLSConfig(state s3state.State, cfg Config) (*tls.Config, error) {
	type attempt struct {
		at    time.Time
		names []string
	}
	names := cfg.certifiedNames()
	first, err := state.ServerCertificate(names)
	if err != nil {
		return nil, err
	}
	var current atomic.Pointer[tls.Certificate]
	var tried atomic.Pointer[attempt]
	current.Store(first)
	tried.Store(&attempt{time.Now(), names})
	return &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		last, names := tried.Load(), cfg.certifiedNames()
		due := time.Since(last.at) > certificateRefresh && tried.CompareAndSwap(last, &attempt{time.Now(), last.names})
		if due || !slices.Equal(names, last.names) { // no handshake goes on with a certificate that lacks a name
			next, err := state.ServerCertificate(names)
			report(state, cfg.Log, "renew the endpoint's certificate", err)
			if err == nil {
				current.Store(next)
			}
			tried.Store(&attempt{time.Now(), names})
		}
		return current.Load(), nil
	}}, nil
}
