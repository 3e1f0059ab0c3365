package holder

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

// rowLeaseIdle is how long after their last use a node gives back the leases of a kv group.
const rowLeaseIdle = 10 * time.Second

// Rows has this node's leases of the kv groups: a cache and a connection for each group whose leases are in use.
type Rows struct {
	node   dc.NodeID
	clock  func() time.Duration
	leader func(dc.GroupID) Leader

	closing chan struct{}
	done    sync.WaitGroup

	mu     sync.Mutex
	caches map[dc.GroupID]*Cache // nil after Close
}

// NewRows makes the leases of a node. leader gives what opens streams to a group. The caller must close the result.
func NewRows(node dc.NodeID, clock func() time.Duration, leader func(dc.GroupID) Leader) *Rows {
	return &Rows{
		node: node, clock: clock, leader: leader, closing: make(chan struct{}), caches: map[dc.GroupID]*Cache{},
	}
}

// Close gives all leases back. It waits a fraction of a second for the leaders.
func (l *Rows) Close() {
	l.mu.Lock()
	if l.caches != nil {
		l.caches = nil
		close(l.closing)
	}
	l.mu.Unlock()
	l.done.Wait()
}

// Cache returns the cache of a group, or nil. With start it makes one, and connects in the background.
func (l *Rows) Cache(g dc.GroupID, start bool) *Cache {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.caches[g] != nil || !start || l.caches == nil {
		return l.caches[g]
	}
	h := &rowHolder{stream: l.leader(g), kick: make(chan struct{}, 1)}
	h.cache = newCache(l.clock, func() { chans.Wake(h.kick) }, nil)
	l.caches[g] = h.cache
	l.done.Go(func() {
		h.run(l.node, l.closing)
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.caches, g)
	})
	return h.cache
}

// A rowHolder keeps a connection to the leader of a kv group while its cache is in use.
type rowHolder struct {
	stream Leader
	cache  *Cache
	kick   chan struct{} // there is use for a renewal
	last   uint64        // the latest connection
}

func (h *rowHolder) run(node dc.NodeID, closing <-chan struct{}) {
	ctx, cancel := context.WithCancel(dc.WithPrincipal(context.Background(), dc.System(node)))
	defer cancel()
	inUse, stop := context.WithCancel(ctx)
	var connecting sync.WaitGroup
	connecting.Go(func() {
		backoff := retry.Backoff{First: 10 * time.Millisecond, Max: 250 * time.Millisecond, Jitter: retry.Around}
		for ; inUse.Err() == nil; backoff.Wait(inUse) {
			last := h.last
			_ = h.stream(ctx, func(ctx context.Context, cc grpc.ClientConnInterface, hd *dcpb.Header) error {
				return h.connection(ctx, inUse, cc, hd)
			})
			if h.last != last { // a new leader is probably about to wait for this node
				backoff.Reset()
			}
		}
	})
	h.awaitIdle(closing)
	stop()
	defer time.AfterFunc(leaseFarewell, cancel).Stop()
	connecting.Wait()
}

func (h *rowHolder) awaitIdle(closing <-chan struct{}) {
	for left := rowLeaseIdle; left > 0; left = time.Duration(h.cache.used.Load()) + rowLeaseIdle - h.cache.now() {
		select {
		case <-closing:
			return
		case <-time.After(left):
		}
	}
}

// connection runs one connection until it breaks. When inUse ends, it gives the leases back.
func (h *rowHolder) connection(ctx, inUse context.Context, cc grpc.ClientConnInterface, header *dcpb.Header) error {
	defer h.cache.disconnect() // the next connection says that nothing is left
	var renewing sync.WaitGroup
	defer renewing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	first := &dcpb.DataLeasesRequest{Header: header, Replaces: h.last}
	s, err := openLeaseStream(ctx, cancel, dcpb.NewKVLeasesClient(cc).Connect, first, h.cache)
	if err != nil {
		return err
	}
	h.last = s.id
	renewals, stop := context.WithCancel(inUse)
	defer stop()
	renewing.Go(func() {
		s.renew(renewals, h.kick, func() *dcpb.DataLeasesRequest { return &dcpb.DataLeasesRequest{Reclaimed: true} })
		h.cache.disconnect()
		if inUse.Err() == nil || s.send(&dcpb.DataLeasesRequest{End: true}) != nil {
			cancel()
		}
	})
	for {
		m, err := s.receive()
		if err != nil {
			return err
		}
		if m.Revocation > 0 {
			_ = s.send(&dcpb.DataLeasesRequest{Acknowledged: m.Revocation}) // receive says why not
		}
	}
}
