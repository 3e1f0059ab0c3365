package client

import (
	"context"
	"hash/maphash"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// The node's side of short leases; see srv/shortlease. The leader does not delay a mutation for the leases that its
// own client asked for earlier, so the client gives those up before it sends one.

type (
	shortLeaseKey struct{}
	ownKeysKey    struct{}
)

// WithShortLease makes the reads of rows and lock files under ctx ask for a short lease, and use one. It is for callers
// that read one value several times in quick succession. They must not modify the values that they get.
func WithShortLease(ctx context.Context) context.Context {
	return context.WithValue(ctx, shortLeaseKey{}, true)
}

func wantsShortLease(ctx context.Context) bool { return ctx.Value(shortLeaseKey{}) != nil }

// withOwnKeys marks a mutation that calls shortLeases.giveUp for each value that it changes. Any other gives up all the
// leases of its group.
func withOwnKeys(ctx context.Context) context.Context {
	return context.WithValue(ctx, ownKeysKey{}, true)
}

// shortLeases are those of one client. The zero value is ready for use.
type shortLeases struct {
	mu      sync.Mutex
	slots   map[uint64]leaseSlot  // by slotOf; nil until the first lease is asked for
	changed map[dc.GroupID]uint64 // the number of the latest mutation that gave up all of a group
}

type leaseSlot struct {
	lease   *shortLease
	changed uint64 // the number of the latest mutation of a value in this slot
}

// A shortLease is the answer about a row or a lock file.
type shortLease struct {
	*leaseRequest
	name string
	row  *dcpb.KVGetReply
	file *dcpb.LockStatReply
}

// A leaseRequest is one attempt at a read. It is empty if that asks for no lease.
type leaseRequest struct {
	wire   *dcpb.ShortLeaseRequest
	reader convoyKey // the leader may have checked its permissions, so nobody else gets the answer
	until  time.Time
	ends   *endBatch // that travel with it
}

// expired also goes by the wall clock, because the monotonic one stops while the machine is suspended.
func (r *leaseRequest) expired() bool {
	now := time.Now()
	return !now.Before(r.until) || now.UnixNano() >= r.until.UnixNano()
}

var slotSeed = maphash.MakeSeed()

func slotOf(table uint64, name string) uint64 {
	return (maphash.String(slotSeed, name) + table) % dc.MaxShortLeases
}

// askShortLease is called just before a read is sent. The caller must tell r.ends of the outcome.
func (c *Client) askShortLease(reader convoyKey) (r *leaseRequest) {
	if !reader.shortLease {
		return &leaseRequest{}
	}
	s := c.shortLeases
	s.mu.Lock()
	if s.slots == nil {
		s.slots, s.changed = map[uint64]leaseSlot{}, map[dc.GroupID]uint64{}
	}
	s.mu.Unlock()
	reader.values = false
	return &leaseRequest{
		wire:   &dcpb.ShortLeaseRequest{Client: c.window.client, Seq: c.window.upcoming()},
		reader: reader, ends: c.ends.take(reader.group, nil),
		until: time.Now().Add(dc.ShortLease * 7 / 8), // the leader's clock may run faster
	}
}

// keep stores an answer if it came with a lease and is small.
func (s *shortLeases) keep(l shortLease) {
	if l.wire == nil || !l.row.GetShortLease() && !l.file.GetShortLease() ||
		len(l.row.GetValue())+len(l.file.GetFile().GetValue()) > dc.SmallValueBytes {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slotOf(l.reader.table, l.name)
	s.slots[i] = leaseSlot{new(l), s.slots[i].changed}
}

// find returns the lease that answers a read, or nil.
func (s *shortLeases) find(reader convoyKey, name string) *shortLease {
	if !reader.shortLease {
		return nil
	}
	s.mu.Lock()
	slot, changed := s.slots[slotOf(reader.table, name)], s.changed[reader.group]
	s.mu.Unlock()
	l, value := slot.lease, reader.values
	reader.values = false
	if l == nil || l.name != name || l.reader != reader || max(slot.changed, changed) >= l.wire.Seq ||
		value && l.row.GetRow().GetSize()+l.file.GetFile().GetSize() > dc.SmallValueBytes || l.expired() {
		return nil
	}
	return l
}

// giveUp ends the leases on a value that were asked for before the mutation h, also those whose answer is on its way.
func (s *shortLeases) giveUp(h *dcpb.Header, table uint64, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slotOf(table, name); s.slots != nil {
		s.slots[i] = leaseSlot{changed: max(s.slots[i].changed, h.Seq)}
	}
}

// giveUpGroup is giveUp for all values in the group of h, unless ctx comes from withOwnKeys.
func (s *shortLeases) giveUpGroup(ctx context.Context, h *dcpb.Header) {
	if ctx.Value(ownKeysKey{}) != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := dc.GroupID(h.Group); s.changed != nil {
		s.changed[g] = max(s.changed[g], h.Seq)
	}
}
