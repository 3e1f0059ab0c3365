package node

import (
	"context"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/pki"
	"missingos/srv/rpc"
)

const (
	maxMessageBytes = 64 * dc.MiB // the largest are Raft's: as many entries as a lagging follower is sent at a time
	dialTimeout     = 3 * time.Second
	keepaliveEvery  = 10 * time.Second
	keepaliveWait   = 5 * time.Second

	streamWindow = 4 << 20 // bytes that may be under way on a stream
	connWindow   = 16 << 20

	writeBufferBytes = 256 * dc.KiB // a frame of a block; a connection has the buffer only while it writes
)

// conns holds one connection to every node that is talked to, and serves this node's own calls in process.
type conns struct {
	id    *pki.Identity
	local *rpc.Local
	self  string // where this node listens, told with every request
	find  func(dc.NodeID) (address string, err error)
	dial  func(network, address string) (net.Conn, error) // optional
	// greetAt, if set, gives the greeting of the connections that are made to an address.
	greetAt func(address string) rpc.Greeting
	// sparing, if set, tells whether either end of the connection to a node is a worker. See handshakes.go.
	sparing func(dc.NodeID) bool

	// Closing a connection waits for its greeting, which can take seconds, so it happens outside mu.
	closing sync.WaitGroup

	mu     sync.Mutex
	open   map[dc.NodeID]*conn
	closed bool
}

type conn struct {
	address string
	under   *grpc.ClientConn
	paced   *pacedHandshakes // nil between full members
	*rpc.Mux
}

// Close closes both; calls under way fail.
func (c *conn) Close() {
	_ = c.under.Close() // first, so that nothing waits for an answer
	c.Mux.Close()
}

var _ client.Nodes = (*conns)(nil)

// Conn gives the connection to n, at the address that the directory names now. It does not block: the connection is made when it is used.
func (c *conns) Conn(n dc.NodeID) (grpc.ClientConnInterface, error) {
	if n == c.id.Node {
		return c.local, nil
	}
	return c.remote(n)
}

func (c *conns) remote(n dc.NodeID) (grpc.ClientConnInterface, error) {
	address, err := c.find(n)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, dc.Errorf(dc.Unavailable, "connect", n.String(), "this node is shutting down")
	}
	old := c.open[n]
	if old != nil && old.address == address {
		return old.Mux, nil
	}
	now, err := c.newConn(n, address)
	if err != nil {
		return nil, dc.Errorf(dc.Unavailable, "connect", n.String(), "%s: %w", address, err)
	}
	if old != nil {
		c.closing.Go(old.Close) // the node is elsewhere now: calls to the old address fail, and are retried
	}
	c.open[n] = now
	return now.Mux, nil
}

func (c *conns) newConn(n dc.NodeID, address string) (_ *conn, err error) {
	made := &conn{address: address}
	small := rpc.MuxConfig{
		Dial: func(ctx context.Context) (net.Conn, error) { return c.connect(ctx, address) },
		TLS:  c.id.Client(n), Address: c.self,
	}
	if c.greetAt != nil {
		small.Greet = c.greetAt(address)
	}
	creds, dial, timeout := rpc.ClientCredentials(small.TLS, small.Greet), c.connect, dialTimeout
	if c.sparing != nil && c.sparing(n) {
		made.paced, small.OpenAfter = &pacedHandshakes{TransportCredentials: creds}, wireAfterCalls
		creds, timeout = made.paced, pacedConnectTimeout
		dial = func(ctx context.Context, address string) (net.Conn, error) {
			made.paced.awaitTurn(ctx)
			return c.connect(ctx, address)
		}
	}
	options := append(c.options(timeout), grpc.WithTransportCredentials(creds), grpc.WithContextDialer(dial))
	if made.under, err = grpc.NewClient("passthrough:///"+address, options...); err != nil {
		return nil, err
	}
	made.Mux = rpc.NewMux(made.under, small)
	return made, nil
}

// slowAt tells whether this node's paced connection to n has found something at address that is slow to answer. A
// further connection would only add to its load.
func (c *conns) slowAt(n dc.NodeID, address string) bool {
	c.mu.Lock()
	cc := c.open[n]
	c.mu.Unlock()
	return cc != nil && cc.address == address && cc.paced != nil &&
		(cc.paced.slow() || cc.under.GetState() == connectivity.Ready)
}

func (c *conns) connect(ctx context.Context, address string) (net.Conn, error) {
	if c.dial != nil {
		return c.dial("tcp", address)
	}
	return (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", address)
}

func (c *conns) options(connectTimeout time.Duration) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: connectTimeout,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepaliveEvery, Timeout: keepaliveWait, PermitWithoutStream: true}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes), grpc.MaxCallSendMsgSize(maxMessageBytes)),
		grpc.WithDisableServiceConfig(), grpc.WithIdleTimeout(rpc.IdleTimeout),
		// Fixed windows: with its own, growing ones gRPC measures the line by a ping with every message.
		grpc.WithInitialWindowSize(streamWindow), grpc.WithInitialConnWindowSize(connWindow),
		grpc.WithWriteBufferSize(writeBufferBytes),
		grpc.WithUnaryInterceptor(func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			return next(metadata.AppendToOutgoingContext(ctx, rpc.AddressKey, c.self), method, req, reply, cc, opts...)
		}),
		grpc.WithStreamInterceptor(func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			return next(metadata.AppendToOutgoingContext(ctx, rpc.AddressKey, c.self), d, cc, method, opts...)
		}),
	}
}

// prune closes connections to nodes that gone says are no longer of the cluster.
func (c *conns) prune(gone func(dc.NodeID) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for n, cc := range c.open {
		if gone(n) {
			c.closing.Go(cc.Close)
			delete(c.open, n)
		}
	}
}

// Close closes all connections.
func (c *conns) Close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.prune(func(dc.NodeID) bool { return true })
	c.closing.Wait()
}
