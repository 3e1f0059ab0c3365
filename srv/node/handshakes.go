package node

import (
	"context"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"

	"missingos/srv/dc/retry"
)

const (
	// maxHandshakeTimeout is what the timeout of a handshake grows to, from dialTimeout.
	maxHandshakeTimeout = 4 * dialTimeout
	// slowHandshake is a failure that comes too late to be a refusal.
	slowHandshake = dialTimeout * 2 / 3
	// pacedConnectTimeout leaves room for the longest pause, the dial and the longest handshake.
	pacedConnectTimeout = 2*maxHandshakeTimeout + dialTimeout
	// wireAfterCalls is how many calls must succeed before a worker's connection gets a second one for small calls.
	wireAfterCalls = 8
)

// pacedHandshakes are the credentials of one connection from or to a worker. Workers return to the members all at
// once. If each gave up a slow handshake and began the next, the members would do nothing but handshakes that nobody
// waits for. So a slow failure doubles the next timeout and, if the peer has given up first, is followed by a pause.
type pacedHandshakes struct {
	credentials.TransportCredentials

	mu      sync.Mutex
	timeout time.Duration // of the next handshake; 0 means dialTimeout
	pause   time.Duration // before the next dial
	waiting bool          // in a pause or a handshake
}

func (p *pacedHandshakes) Clone() credentials.TransportCredentials { return p }

// awaitTurn comes before each dial.
func (p *pacedHandshakes) awaitTurn(ctx context.Context) {
	p.mu.Lock()
	pause := p.pause
	p.pause, p.waiting = 0, pause > 0
	p.mu.Unlock()
	if pause > 0 {
		retry.Sleep(ctx, retry.Around(pause))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiting = false
}

func (p *pacedHandshakes) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	p.mu.Lock()
	timeout := max(p.timeout, dialTimeout)
	p.waiting = true
	p.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	began := time.Now()
	conn, auth, err := p.TransportCredentials.ClientHandshake(ctx, authority, raw)

	p.mu.Lock()
	defer p.mu.Unlock()
	p.timeout, p.waiting = 0, false
	if err != nil && time.Since(began) >= slowHandshake {
		p.timeout = retry.Backoff{Max: maxHandshakeTimeout}.After(timeout)
		if ctx.Err() == nil {
			p.pause = p.timeout / 2
		}
	}
	return conn, auth, err
}

// slow tells whether something listens at the address that has not yet said who it is.
func (p *pacedHandshakes) slow() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.waiting || p.pause > 0
}
