package client

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

const (
	leaseHello    = 3 * time.Second  // how long a leader may take to answer a new connection
	leaseIdle     = 30 * time.Second // leases that nobody used for so long are not renewed
	leaseBackoff  = 100 * time.Millisecond
	leaseRefused  = 10 * time.Second // how long a cluster that grants nothing is left alone
	renewalsALife = 4
)

// leaseKeeper keeps this node's connection to the leader of a data group, while there is use for it.
type leaseKeeper struct {
	d     *Data
	group *dataGroup
	ctx   context.Context
	stop  context.CancelFunc
	kick  chan struct{} // there is use for a connection, or for a renewal
	start sync.Once
	done  sync.WaitGroup

	// Of run, and of close after that.
	last  uint64    // the latest connection
	broke time.Time // when it ended, if its leases were in use then
}

func (k *leaseKeeper) init(d *Data, g *dataGroup) {
	k.d, k.group, k.kick = d, g, make(chan struct{}, 1)
	k.ctx, k.stop = context.WithCancel(dc.WithPrincipal(context.Background(), dc.System(d.c.Node())))
}

func (k *leaseKeeper) close() {
	k.start.Do(func() {}) // nothing starts from now on
	k.stop()
	k.done.Wait()
	k.group.cache.disconnect()
	k.farewell()
}

// want is called when something could have been answered from memory under a lease.
func (k *leaseKeeper) want() {
	k.start.Do(func() { k.done.Go(k.run) })
	select {
	case k.kick <- struct{}{}:
	default:
	}
}

// run connects whenever there is use for it.
func (k *leaseKeeper) run() {
	for {
		if k.awaited() {
			nudge(k.kick)
		}
		select {
		case <-k.ctx.Done():
			return
		case <-k.kick:
		}
		g, err := k.group.find(k.ctx)
		if err == nil {
			err = k.d.c.Stream(k.ctx, g, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
				return k.connection(ctx, cc, h)
			})
		}
		wait := leaseBackoff
		if time.Since(k.broke) < 2*leaseBackoff { // a new leader is probably about to begin
			wait = leaseBackoff / 5
		}
		if dc.KindOf(err) == dc.Unsupported {
			wait = leaseRefused
		}
		if !retry.Sleep(k.ctx, retry.Around(wait)) {
			return
		}
	}
}

// connection runs one connection until it breaks.
func (k *leaseKeeper) connection(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
	defer k.giveUp() // before Stream tries again: the next connection replaces this one, and the leader then waits for none of its leases
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	hello := &dcpb.DataLeasesRequest{Header: h, Session: k.d.session, Replaces: k.last}
	stream, err := openLeaseStream(ctx, cancel, dcpb.NewDataClient(cc).Leases, hello, k.group.cache)
	if err != nil {
		return err
	}
	follows := k.awaited()
	k.last = stream.id
	defer k.noteBreak()
	c := &leaseConnection{d: k.d, group: k.group, leaseStream: stream}
	k.group.cache.connected(c.id)
	var renewing sync.WaitGroup
	renewing.Go(func() {
		defer cancel()
		c.renew(ctx, k.kick, func() *dcpb.DataLeasesRequest {
			return &dcpb.DataLeasesRequest{Released: k.group.releaseIdleClaims()}
		})
	})
	if follows {
		renewing.Go(func() { c.reclaim(ctx) })
	}
	defer renewing.Wait()
	defer cancel()
	return c.hear(k.ctx)
}

// giveUp ends all leases, here and with who was promised something under them.
func (k *leaseKeeper) giveUp() {
	k.group.cache.disconnect()
	k.d.tell(file.Keeper.RevokedAll)
}

// A leaseConnection is one connection that the leader has taken.
type leaseConnection struct {
	d     *Data
	group *dataGroup
	*leaseStream
}

type leaseRPC = grpc.BidiStreamingClient[dcpb.DataLeasesRequest, dcpb.DataLeasesReply]

// A leaseStream is the part of a connection that files and rows share. It keeps the leases of a cache renewed.
type leaseStream struct {
	cache  *fileCache
	id     uint64
	ttl    time.Duration
	stream leaseRPC

	mu    sync.Mutex // of sending
	sent  map[uint64]time.Duration
	asked uint64 // renewals
	last  time.Duration
}

// openLeaseStream connects to a leader. It calls cancel, which must end ctx, if that does not answer in time.
func openLeaseStream(
	ctx context.Context, cancel func(), open func(context.Context, ...grpc.CallOption) (leaseRPC, error),
	first *dcpb.DataLeasesRequest, cache *fileCache,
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

// hear takes in what the leader says until the stream ends.
func (c *leaseConnection) hear(ctx context.Context) error {
	for {
		m, err := c.stream.Recv()
		if err != nil {
			return err
		}
		if m.Renewed > 0 {
			c.renewed(m.Renewed)
		}
		c.recalled(ctx, m.Recalled)
		c.d.heardMoved(m.MovedDirs)
		if m.Revocation > 0 {
			c.cache.revoke(m.Revoked)
			c.d.tellRevoked(m.Revoked)
			if err := c.send(c.d.givenUp(m.Revocation, m.Revoked)); err != nil {
				return err
			}
		}
	}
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

// givenUp acknowledges a revocation, and tells which of the inodes are open: the leader may not have heard of that.
func (d *Data) givenUp(number uint64, inos []uint64) *dcpb.DataLeasesRequest {
	d.mu.Lock()
	defer d.mu.Unlock()
	m := &dcpb.DataLeasesRequest{Acknowledged: number, Opened: d.number}
	for _, ino := range inos {
		if d.open[file.Ino(ino)] > 0 {
			m.Open = append(m.Open, ino)
		}
	}
	return m
}

// isOf tells whether the cache keeps what is granted to a connection.
func (c *fileCache) isOf(conn uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.conn == conn
}
