package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/singleflight"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/proxy"
)

// Requests other than gRPC go to tasks in HTTP/1.1. http.Transport hands each of them to two more goroutines, so here
// the goroutine of the request writes it and reads the response itself.

const (
	dialTimeout      = 2 * time.Second
	handshakeTimeout = 3 * time.Second // with the proxy of a private task
	answerTimeout    = time.Minute     // from the end of a request to the header of its response, by default
	// silenceTimeout is how long a node may leave a request without a body unacknowledged.
	silenceTimeout = 3 * time.Second

	maxUnsentBytes = 16 << 10 // in the socket to a task, from which on a write waits

	maxIdle     = 256 // connections to one task
	idleFor     = 30 * time.Second
	maxInterims = 8 // responses 1xx before the final one

	// A request that cannot be repeated takes only a connection that has been idle for less than recentlyUsed, and only
	// once the task has left one open for provenIdle.
	recentlyUsed, provenIdle = 100 * time.Millisecond, 200 * time.Millisecond
)

// keepAlive notices a node that has died while a request waits for it.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 2 * time.Second, Interval: time.Second, Count: 5}

type backendKey struct {
	address string
	private bool
	job     uint64
}

// A backend is a port of a task.
type backend struct {
	backendKey
	avoidUntil atomic.Pointer[time.Time]
	keepsIdle  atomic.Bool               // see provenIdle
	http1Until atomic.Pointer[time.Time] // set while the task gets calls in HTTP/1.1; it is then probed again
	probes     singleflight.Group

	mu           sync.Mutex
	idle         []*connection // the one that was used last is last
	idleForCalls []*callConnection
	expiry       *time.Timer // nil while none is set
	retired      bool
}

type connection struct {
	backend *backend
	socket  *net.TCPConn
	raw     syscall.RawConn
	stream  net.Conn         // the socket, or TLS on it
	limit   io.LimitedReader // between stream and in, for the header
	in      *bufio.Reader
	out     *bufio.Writer

	unacknowledged time.Duration // as it is set on the socket
	idleSince      time.Time     // zero during its first request
}

func (b *backend) dial(ctx context.Context, client *proxy.Client) (*connection, error) {
	if b.private && client == nil {
		return nil, errors.New("the ingress has no certificate on this node yet")
	}
	socket, err := (&net.Dialer{Timeout: dialTimeout, KeepAliveConfig: keepAlive}).DialContext(ctx, "tcp", b.address)
	if err != nil {
		return nil, err
	}
	c := &connection{backend: b, socket: socket.(*net.TCPConn), stream: socket}
	if c.raw, err = c.socket.SyscallConn(); err == nil && b.private {
		c.stream, err = client.Handshake(socket, b.job, handshakeTimeout)
	}
	if err != nil {
		socket.Close()
		return nil, err
	}
	limitUnsent(c.raw)
	c.limit.R = c.stream
	c.in, c.out = bufio.NewReader(&c.limit), bufio.NewWriter(c.stream)
	return c, nil
}

// connect returns an idle connection if that is usable, or a new one.
func (b *backend) connect(ctx context.Context, as *proxy.Client, usable func(*connection) bool) (*connection, error) {
	if c := b.takeIdle(); c != nil {
		if usable(c) {
			return c, nil
		}
		c.stream.Close() // the task may serve only one connection at a time
	}
	return b.dial(ctx, as)
}

// takeIdle returns a connection that the task has neither closed nor written to, or nil.
func (b *backend) takeIdle() *connection {
	for {
		b.mu.Lock()
		last := len(b.idle) - 1
		if last < 0 {
			b.mu.Unlock()
			return nil
		}
		c := b.idle[last]
		b.idle = slices.Delete(b.idle, last, last+1)
		b.mu.Unlock()
		if c.isQuiet() {
			return c
		}
		c.close()
	}
}

// staysOpen tells whether the task's idle timeout, which is not known, is too far off to end while a request is on its
// way. Until the task has kept a connection for provenIdle, it waits to see whether it keeps this one.
func (c *connection) staysOpen() bool {
	if c.backend.keepsIdle.Load() {
		return time.Since(c.idleSince) < recentlyUsed
	}
	_ = c.socket.SetReadDeadline(c.idleSince.Add(provenIdle))
	if _, err := c.in.Peek(1); errors.Is(err, os.ErrDeadlineExceeded) && c.isQuiet() {
		c.backend.keepsIdle.Store(true)
	}
	return false
}

func (c *connection) isQuiet() (quiet bool) {
	_ = c.raw.Control(func(fd uintptr) {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		quiet = n == 0 && err == nil
	})
	return quiet
}

func (b *backend) putIdle(c *connection) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.retired || len(b.idle) == maxIdle {
		c.stream.Close()
		return
	}
	c.idleSince = time.Now()
	if b.idle = append(b.idle, c); b.expiry == nil {
		b.expiry = time.AfterFunc(idleFor, b.expire)
	}
}

func (b *backend) expire() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.idle = slices.DeleteFunc(b.idle, func(c *connection) bool {
		old := b.retired || time.Since(c.idleSince) >= idleFor
		if old {
			c.stream.Close() // without close_notify, a private task would get a reset
		}
		return old
	})
	if b.expiry = nil; len(b.idle) > 0 {
		b.expiry = time.AfterFunc(idleFor, b.expire)
	}
}

// retire closes the idle connections to a task that is no longer listed. Requests that it has go on.
func (b *backend) retire() {
	b.mu.Lock()
	b.retired = true
	b.mu.Unlock()
	b.expire()
	for c := b.takeIdleForCall(); c != nil; c = b.takeIdleForCall() {
		c.Close()
	}
}

func (c *connection) close() { c.socket.Close() }

// closedByTask follows a whole answer.
func (c *connection) closedByTask() bool {
	_ = c.socket.SetReadDeadline(time.Now().Add(retryPause))
	defer c.socket.SetReadDeadline(time.Time{})
	_, err := c.in.Peek(1)
	return err != nil && !errors.Is(err, os.ErrDeadlineExceeded) && !errors.Is(err, net.ErrClosed)
}

// answered tells whether roundTrip has read anything before it failed.
func (c *connection) answered() bool { return c.limit.N != MaxHeaderBytes }

// limitUnacknowledged ends a connection whose peer takes no data for that long.
func limitUnacknowledged(c syscall.RawConn, d time.Duration) (err error) {
	closed := c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(d.Milliseconds()))
	})
	return cmp.Or(closed, err)
}

// limitUnsent keeps the kernel from taking megabytes for a task that does not read. They would count as the job's
// memory. Unlike a smaller buffer, this does not limit the bytes that are on their way.
func limitUnsent(c syscall.RawConn) {
	_ = c.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsentBytes)
	})
}

// roundTrip takes over the connection. If the request is safe to repeat, it gives up early on a silent node.
func (c *connection) roundTrip(x *exchange, r *http.Request, safe bool) (response *http.Response, err error) {
	limit := min(max(stallTimeout, x.route.timeout), math.MaxInt32*time.Millisecond)
	if safe {
		limit = silenceTimeout
	}
	if limit != c.unacknowledged && limitUnacknowledged(c.raw, limit) == nil {
		c.unacknowledged = limit
	}
	c.limit.N = MaxHeaderBytes
	body := &responseBody{c: c, x: x, unwatch: context.AfterFunc(r.Context(), c.close)}
	if r.Body == nil {
		_ = c.socket.SetReadDeadline(time.Now().Add(x.route.timeout))
		err = x.writeRequest(c.out, r.Header)
	} else { // a task may answer before it has read the body
		x.upload = startUpload(c, x, r.Header)
	}
	if err == nil {
		response, err = c.readHeader(r)
	}
	if x.upload != nil {
		err = x.upload.answered(err)
	}
	if err != nil {
		body.Close()
		return nil, err
	}
	_ = c.socket.SetReadDeadline(time.Time{})
	c.limit.N = math.MaxInt64
	if response.StatusCode == http.StatusSwitchingProtocols {
		response.Body = tunnel{c.in, c.stream, body}
		return response, nil
	}
	body.Reader, body.reusable, body.complete = response.Body, !response.Close, response.Body == http.NoBody
	response.Body, body.answer = body, response
	return response, nil
}

func (c *connection) readHeader(r *http.Request) (*http.Response, error) {
	for range maxInterims {
		response, err := http.ReadResponse(c.in, r)
		switch {
		case err != nil:
			return nil, err
		case response.StatusCode < http.StatusContinue:
			return nil, errors.New("the response has an invalid status")
		case response.StatusCode == http.StatusSwitchingProtocols && r.Header.Get("Upgrade") == "":
			return nil, errors.New("the task switches protocols unasked")
		case response.StatusCode >= http.StatusOK, response.StatusCode == http.StatusSwitchingProtocols:
			return response, nil
		}
	}
	return nil, errors.New("too many interim responses")
}

// A responseBody gives its connection back when it is closed, if nothing of the exchange is left on it.
type responseBody struct {
	io.Reader
	c                  *connection
	x                  *exchange
	answer             *http.Response
	unwatch            func() bool // returns false if the client has left, and after the first call
	reusable, complete bool
	closed             atomic.Bool
}

func (b *responseBody) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	b.complete = b.complete || err == io.EOF
	return n, err
}

func (b *responseBody) Close() error {
	switch c := b.c; {
	case b.closed.Swap(true):
	case b.unwatch() && b.complete && (b.x.upload == nil || b.x.finishUpload(c, b.answer)) &&
		b.reusable && c.in.Buffered() == 0:
		c.backend.putIdle(c)
	default:
		c.close()
	}
	return nil
}

// A tunnel is the task's end of a WebSocket.
type tunnel struct {
	io.Reader
	io.Writer
	io.Closer
}
