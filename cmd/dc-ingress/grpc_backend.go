package main

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/net/http2"

	"missingos/scheduler/driver/proxy"
)

// Calls of gRPC go to tasks in HTTP/2 without TLS. A connection carries one call at a time, so that neither a client
// that stalls nor an error of the connection affects another client.

const (
	// callWindowBytes is how much of a response waits here for a slow client.
	callWindowBytes = 128 << 10
	// callSilenceTimeout is how long a task's node may acknowledge nothing. Pings would find that too, but servers of
	// gRPC close a connection that has frequent ones.
	callSilenceTimeout = 10 * time.Second
)

var errOnlyHTTP1 = errors.New("the task does not speak HTTP/2")

type callConnection struct {
	*http.ClientConn
	backend *backend
}

// connectForCall returns a connection with a stream reserved.
func (b *backend) connectForCall(ctx context.Context, client *proxy.Client, reuse bool) (*callConnection, error) {
	if until := b.http1Until.Load(); until != nil && time.Now().Before(*until) {
		return nil, errOnlyHTTP1
	}
	for reuse {
		c := b.takeIdleForCall()
		if c == nil {
			break
		} else if c.Reserve() == nil {
			return c, nil
		}
		c.Close()
	}
	c, err := b.dialHTTP2(ctx, client)
	if err == errOnlyHTTP1 {
		b.http1Until.Store(new(time.Now().Add(idleFor)))
	}
	return c, err
}

func (b *backend) takeIdleForCall() *callConnection {
	b.mu.Lock()
	defer b.mu.Unlock()
	last := len(b.idleForCalls) - 1
	if last < 0 {
		return nil
	}
	c := b.idleForCalls[last]
	b.idleForCalls = slices.Delete(b.idleForCalls, last, last+1)
	return c
}

// release keeps the connection for another call, or closes it. net/http closes one that has been idle for idleFor.
func (c *callConnection) release(reusable bool) {
	b := c.backend
	b.mu.Lock()
	keep := reusable && !b.retired && len(b.idleForCalls) < maxIdle
	if keep {
		b.idleForCalls = append(b.idleForCalls, c)
	}
	b.mu.Unlock()
	if !keep {
		c.Close()
	}
}

// dialHTTP2 waits for the task's first bytes, so that no call is sent to a task that is gone or has another protocol.
func (b *backend) dialHTTP2(ctx context.Context, client *proxy.Client) (*callConnection, error) {
	c, err := b.dial(ctx, client)
	if err != nil {
		return nil, err
	}
	_ = limitUnacknowledged(c.raw, callSilenceTimeout)
	_ = c.socket.SetReadDeadline(time.Now().Add(handshakeTimeout))
	defer context.AfterFunc(ctx, c.close)()
	stream := newPrefacedConn(c.stream)
	transport := &http.Transport{
		Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: callWindowBytes},
		DisableCompression: true, IdleConnTimeout: idleFor, MaxResponseHeaderBytes: MaxHeaderBytes,
		DialContext: func(context.Context, string, string) (net.Conn, error) { return stream, nil },
	}
	transport.Protocols.SetUnencryptedHTTP2(true)
	conn, err := transport.NewClientConn(ctx, "http", b.address)
	if err == nil {
		err = stream.awaitPreface()
	}
	if err == nil {
		err = conn.Reserve()
	}
	if err != nil {
		c.close()
		return nil, err
	}
	return &callConnection{conn, b}, nil
}

// A prefacedConn can be read once the server has begun with SETTINGS, as HTTP/2 demands.
type prefacedConn struct {
	net.Conn
	in           *bufio.Reader
	awaitPreface func() error
}

func newPrefacedConn(c net.Conn) *prefacedConn {
	in := bufio.NewReaderSize(c, 16) // larger reads bypass it
	return &prefacedConn{c, in, sync.OnceValue(func() error {
		start, err := in.Peek(4) // a length and a type
		if err != nil {
			return err
		} else if http2.FrameType(start[3]) != http2.FrameSettings {
			return errOnlyHTTP1
		}
		return c.SetReadDeadline(time.Time{})
	})}
}

func (c *prefacedConn) Read(p []byte) (int, error) {
	if err := c.awaitPreface(); err != nil {
		return 0, err
	}
	return c.in.Read(p)
}
