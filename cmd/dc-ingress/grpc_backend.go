package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/sync/singleflight"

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
	// callFrameBytes is the largest frame in either direction. net/http holds a buffer of that size for each open
	// request, of up to 512 KiB if the task allows it.
	callFrameBytes = 16 << 10
	// probeTimeout is how long a call waits for a probe, half of which is for the second preface.
	probeTimeout = time.Second
)

var (
	errOnlyHTTP1 = errors.New("the task does not speak HTTP/2")
	errNoPreface = errors.New("the task has not answered the preface of HTTP/2")
)

type callConnection struct {
	*http.ClientConn
	backend *backend
}

// connectForCall returns a connection with a stream reserved.
func (b *backend) connectForCall(ctx context.Context, client *proxy.Client, reuse bool) (*callConnection, error) {
	if until := b.http1Until.Load(); until != nil {
		if time.Now().After(*until) {
			b.probe(client)
		}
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
	c, err := b.dialHTTP2(ctx, client, handshakeTimeout)
	if err == errOnlyHTTP1 {
		b.http1Until.Store(new(time.Now().Add(idleFor)))
	} else if errors.Is(err, errNoPreface) {
		select {
		case <-b.probe(client):
		case <-time.After(probeTimeout):
		case <-ctx.Done():
		}
		if b.http1Until.Load() != nil {
			err = errOnlyHTTP1
		}
	}
	return c, err
}

// probe tells a task of HTTP/1 that ignores the preface from one of HTTP/2 that is starting or stopping: the first
// answers HTTP/1, and right after that ignores the preface again. It outlasts its call, whose deadline may be short.
func (b *backend) probe(client *proxy.Client) <-chan singleflight.Result {
	return b.probes.DoChan("", func() (any, error) {
		var until *time.Time
		if b.answersHTTP1(client) {
			if c, err := b.dialHTTP2(context.Background(), client, probeTimeout/2); err == nil {
				c.Close()
			} else if err == errOnlyHTTP1 || errors.Is(err, errNoPreface) {
				until = new(time.Now().Add(idleFor))
			}
		}
		b.http1Until.Store(until)
		return nil, nil
	})
}

func (b *backend) answersHTTP1(client *proxy.Client) bool {
	c, err := b.dial(context.Background(), client)
	if err != nil {
		return false
	}
	defer c.stream.Close()
	_ = c.socket.SetDeadline(time.Now().Add(handshakeTimeout))
	fmt.Fprintf(c.stream, "OPTIONS / HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", b.address)
	c.limit.N = MaxHeaderBytes
	_, err = http.ReadResponse(c.in, nil)
	return err == nil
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
	keep := reusable && !b.retired && len(b.idleForCalls) < maxIdle && c.Err() == nil
	if keep {
		b.idleForCalls = append(b.idleForCalls, c)
	}
	b.mu.Unlock()
	if !keep {
		c.Close()
	}
}

// dropIfClosed frees the buffers of an idle connection, which might never be taken again.
func (b *backend) dropIfClosed(conn *http.ClientConn) {
	if conn.Err() != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.idleForCalls = slices.DeleteFunc(b.idleForCalls, func(c *callConnection) bool { return c.ClientConn == conn })
	}
}

// dialHTTP2 waits for the task's first bytes, so that no call is sent to a task that is gone or has another protocol.
func (b *backend) dialHTTP2(ctx context.Context, as *proxy.Client, wait time.Duration) (*callConnection, error) {
	c, err := b.dial(ctx, as)
	if err != nil {
		return nil, err
	}
	_ = limitUnacknowledged(c.raw, callSilenceTimeout)
	_ = c.socket.SetReadDeadline(time.Now().Add(wait))
	defer context.AfterFunc(ctx, c.close)()
	stream := newPrefacedConn(c.stream)
	transport := &http.Transport{
		Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{
			MaxReceiveBufferPerStream: callWindowBytes, MaxReadFrameSize: callFrameBytes,
		},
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
		if c.close(); err != errOnlyHTTP1 {
			err = fmt.Errorf("%w: %v", errNoPreface, err)
		}
		return nil, err
	}
	conn.SetStateHook(b.dropIfClosed)
	return &callConnection{conn, b}, nil
}

// A prefacedConn can be read once the server has begun with SETTINGS, as HTTP/2 demands.
type prefacedConn struct {
	net.Conn
	in           *bufio.Reader
	awaitPreface func() error
	left         int // bytes of the present frame
}

func newPrefacedConn(c net.Conn) *prefacedConn {
	in := bufio.NewReader(c)
	return &prefacedConn{Conn: c, in: in, awaitPreface: sync.OnceValue(func() error {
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
	if c.left == 0 {
		if err := c.beginFrame(); err != nil {
			return 0, err
		}
	}
	n, err := c.in.Read(p[:min(len(p), c.left)])
	c.left -= n
	return n, err
}

// beginFrame lowers the task's SETTINGS_MAX_FRAME_SIZE to callFrameBytes in the buffer. net/http has no option for it.
func (c *prefacedConn) beginFrame() error {
	const headerBytes, settingBytes = 9, 6
	header, err := c.in.Peek(headerBytes)
	if err != nil {
		return err
	}
	c.left = headerBytes + int(binary.BigEndian.Uint32(header)>>8)
	if http2.FrameType(header[3]) != http2.FrameSettings {
		return nil
	}
	frame, err := c.in.Peek(c.left) // net/http too refuses more than 100 settings
	for rest := frame[headerBytes:]; len(rest) >= settingBytes; rest = rest[settingBytes:] {
		if http2.SettingID(binary.BigEndian.Uint16(rest)) == http2.SettingMaxFrameSize {
			binary.BigEndian.PutUint32(rest[2:], callFrameBytes)
		}
	}
	return err
}
