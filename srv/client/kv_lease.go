package client

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// rowLeaseIdle is how long after their last use a node gives back the leases of a kv group.
const rowLeaseIdle = 10 * time.Second

// RowLeaseConfig configures [KV.UseLeases]. The zero value is for a cluster without a policy.
type RowLeaseConfig struct {
	// Clock measures leases. Default BootTime.
	Clock func() time.Duration
	// MayRead tells whether this node's copy of the policy lets a caller read a row. The leader's may be older.
	MayRead func(who dc.Principal, table, key string) bool
	// Generation changes with that copy, and with the node's logins.
	Generation func() uint64
}

// RowLeases keeps the rows that a node reads often. See docs/design/tables.md#read-leases.
type RowLeases struct {
	k    *KV
	cfg  RowLeaseConfig
	heat rowHeat
	hits atomic.Uint64

	closing chan struct{}
	done    sync.WaitGroup

	mu     sync.Mutex
	caches map[dc.GroupID]*fileCache // of the groups whose leases are in use; nil after Close
}

// UseLeases has k answer repeated reads from memory. It must be called before k is used, and for only one KV of a node,
// because leaders know holders by their nodes. The caller must close the result.
func (k *KV) UseLeases(cfg RowLeaseConfig) *RowLeases {
	if cfg.Clock == nil {
		cfg.Clock = BootTime
	}
	if cfg.MayRead == nil {
		cfg.MayRead = func(dc.Principal, string, string) bool { return true }
	}
	if cfg.Generation == nil {
		cfg.Generation = func() uint64 { return 0 }
	}
	k.leases = &RowLeases{k: k, cfg: cfg, closing: make(chan struct{}), caches: map[dc.GroupID]*fileCache{}}
	return k.leases
}

// Hits returns how many reads have been answered from memory.
func (l *RowLeases) Hits() uint64 { return l.hits.Load() }

// Close gives all leases back. It waits a fraction of a second for the leaders. Later reads ask the leaders.
func (l *RowLeases) Close() {
	l.mu.Lock()
	if l.caches != nil {
		l.caches = nil
		close(l.closing)
	}
	l.mu.Unlock()
	l.done.Wait()
}

// cacheOf returns the cache of a group, or nil. With start it makes one, and connects in the background.
func (l *RowLeases) cacheOf(g dc.GroupID, start bool) *fileCache {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.caches[g] != nil || !start || l.caches == nil {
		return l.caches[g]
	}
	h := &rowHolder{c: l.k.c, group: g, kick: make(chan struct{}, 1)}
	h.cache = newFileCache(l.cfg.Clock, func() { nudge(h.kick) }, nil)
	l.caches[g] = h.cache
	l.done.Go(func() {
		h.run(l.closing)
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.caches, g)
	})
	return h.cache
}

// A rowHolder keeps a connection to the leader of a kv group while its cache is in use.
type rowHolder struct {
	c     *Client
	group dc.GroupID
	cache *fileCache
	kick  chan struct{} // there is use for a renewal
	last  uint64        // the latest connection
}

func (h *rowHolder) run(closing <-chan struct{}) {
	ctx, cancel := context.WithCancel(h.c.own())
	defer cancel()
	inUse, stop := context.WithCancel(ctx)
	var connecting sync.WaitGroup
	connecting.Go(func() {
		for backoff := newBackoff(); inUse.Err() == nil; backoff.Wait(inUse) {
			last := h.last
			_ = h.c.Stream(ctx, h.group, func(ctx context.Context, cc grpc.ClientConnInterface, hd *dcpb.Header) error {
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
	h.cache.connected(s.id)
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
		m, err := s.stream.Recv()
		if err != nil {
			return err
		}
		if m.Renewed > 0 {
			s.renewed(m.Renewed)
		}
		if m.Revocation > 0 {
			h.cache.revoke(m.Revoked)
			_ = s.send(&dcpb.DataLeasesRequest{Acknowledged: m.Revocation}) // Recv says why not
		}
	}
}
