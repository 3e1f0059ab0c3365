package holder

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dcpb"
)

const (
	leaseHello    = 3 * time.Second  // how long a leader may take to answer a new connection
	leaseIdle     = 30 * time.Second // leases that nobody used for so long are not renewed
	renewalsALife = 4
)

// A Call is one attempt on one node.
type Call = func(context.Context, grpc.ClientConnInterface, *dcpb.Header) error

// A Leader runs call on the leader of a group, as the client's Stream and Query do.
type Leader func(ctx context.Context, call Call) error

type leaseRPC = grpc.BidiStreamingClient[dcpb.DataLeasesRequest, dcpb.DataLeasesReply]

// A leaseStream is the part of a connection that files and rows share. It keeps the leases of a cache renewed.
type leaseStream struct {
	cache  *Cache
	id     uint64
	ttl    time.Duration
	stream leaseRPC

	mu    sync.Mutex // of sending
	sent  map[uint64]time.Duration
	asked uint64 // renewals
	last  time.Duration
}

// openLeaseStream connects a cache to a leader. It calls cancel, which must end ctx, if that does not answer in time.
func openLeaseStream(
	ctx context.Context, cancel func(), open func(context.Context, ...grpc.CallOption) (leaseRPC, error),
	first *dcpb.DataLeasesRequest, cache *Cache,
) (*leaseStream, error) {
	late := time.AfterFunc(leaseHello, cancel)
	defer late.Stop()
	stream, err := open(ctx)
	if err != nil {
		return nil, err
	}
	_ = stream.Send(first) // Recv says why not
	hello, err := stream.Recv()
	if err != nil {
		return nil, err
	}
	if !late.Stop() {
		return nil, dc.Errorf(dc.Unavailable, "lease", "", "the leader answered too late")
	}
	cache.connected(hello.Connection)
	return &leaseStream{
		cache: cache, id: hello.Connection, ttl: time.Duration(hello.TtlMs) * time.Millisecond, stream: stream,
		sent: map[uint64]time.Duration{},
	}, nil
}

func (c *leaseStream) send(m *dcpb.DataLeasesRequest) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m.Renew > 0 {
		c.sent[m.Renew] = c.cache.now()
	}
	return c.stream.Send(m)
}

// renew asks for more time while somebody uses the leases. It returns when the connection is of no use any more.
// message returns what goes with each renewal.
func (c *leaseStream) renew(ctx context.Context, kick <-chan struct{}, message func() *dcpb.DataLeasesRequest) {
	cache := c.cache
	tick := time.NewTicker(c.ttl / renewalsALife)
	defer tick.Stop()
	c.mu.Lock()
	c.last = c.cache.now()
	c.mu.Unlock()
	for {
		now := c.cache.now()
		if now-time.Duration(cache.used.Load()) < leaseIdle {
			c.asked++
			m := message()
			m.Renew = c.asked
			if c.send(m) != nil || c.overdue(now) {
				return
			}
		} else {
			c.heard(now) // nothing is expected
		}
		if !c.pause(ctx, tick, kick) || cache.wornOut() || !cache.isOf(c.id) {
			return
		}
	}
}

// pause waits for the next renewal; if nobody uses the leases, until somebody does.
func (c *leaseStream) pause(ctx context.Context, tick *time.Ticker, kick <-chan struct{}) bool {
	cache := c.cache
	for {
		select {
		case <-ctx.Done():
			return false
		case <-kick:
			if int64(c.cache.now()) >= cache.until.Load() && !c.pending() || !cache.isOf(c.id) {
				return true
			}
		case <-tick.C:
			if c.cache.now()-time.Duration(cache.used.Load()) < leaseIdle {
				return true
			}
			tick.Stop() // until there is use
			select {
			case <-ctx.Done():
				return false
			case <-kick:
			}
			tick.Reset(c.ttl / renewalsALife)
			return true
		}
	}
}

// pending tells whether a renewal is under way.
func (c *leaseStream) pending() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.sent) > 0
}

func (c *leaseStream) heard(now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last = now
	clear(c.sent)
}

// overdue tells that the leader has not answered renewals for too long.
func (c *leaseStream) overdue(now time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return now-c.last > 2*c.ttl
}

// receive returns the leader's next message, once the cache has taken in its renewal and its revocation. The caller must
// acknowledge the revocation.
func (c *leaseStream) receive() (*dcpb.DataLeasesReply, error) {
	m, err := c.stream.Recv()
	if err != nil {
		return nil, err
	}
	if m.Renewed > 0 {
		c.renewed(m.Renewed)
	}
	if m.Revocation > 0 {
		c.cache.Revoke(m.Revoked)
	}
	return m, nil
}

// renewed trusts the leases for most of their time, from when the renewal was sent.
func (c *leaseStream) renewed(n uint64) {
	c.mu.Lock()
	at, ok := c.sent[n]
	for m := range c.sent {
		if m <= n {
			delete(c.sent, m)
		}
	}
	if ok {
		c.last = max(c.last, at)
	}
	c.mu.Unlock()
	if ok {
		c.cache.renewed(at + leaseclock.Usable(c.ttl))
	}
}
