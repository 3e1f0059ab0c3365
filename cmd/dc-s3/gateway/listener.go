package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/s3state"
)

const certificateRefresh = time.Minute

// Listen listens on an address that the other nodes of a local cluster may share.
func Listen(ctx context.Context, address string) (net.Listener, error) {
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		failed := c.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
		})
		return cmp.Or(failed, err)
	}}
	return config.Listen(ctx, "tcp", address)
}

// An idleListener's connections end when they make no progress. A deadline for a whole request would limit its size.
type idleListener struct{ net.Listener }

func (l idleListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return idleConn{c}, nil
}

type idleConn struct{ net.Conn }

func (c idleConn) Read(p []byte) (int, error) {
	_ = c.SetReadDeadline(time.Now().Add(idleTimeout)) // it fails only if the read does
	return c.Conn.Read(p)
}

func (c idleConn) Write(p []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(idleTimeout))
	return c.Conn.Write(p)
}

// newTLSConfig renews its certificate during a handshake, so that an idle server does nothing.
func newTLSConfig(state s3state.State, cfg Config) (*tls.Config, error) {
	first, err := state.ServerCertificate(cfg.Hosts)
	if err != nil {
		return nil, err
	}
	var current atomic.Pointer[tls.Certificate]
	var tried atomic.Pointer[time.Time]
	current.Store(first)
	tried.Store(new(time.Now()))
	return &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		if last := tried.Load(); time.Since(*last) > certificateRefresh && tried.CompareAndSwap(last, new(time.Now())) {
			if next, err := state.ServerCertificate(cfg.Hosts); err != nil {
				cfg.Log.Warn("keeping the previous certificate", "err", err)
			} else {
				current.Store(next)
			}
		}
		return current.Load(), nil
	}}, nil
}
