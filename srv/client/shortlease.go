package client

import (
	"cmp"
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease/holder"
)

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

// withOwnKeys marks a mutation that calls holder.Short.GiveUp for each value that it changes. Any other gives up all
// the leases of its group.
func withOwnKeys(ctx context.Context) context.Context {
	return context.WithValue(ctx, ownKeysKey{}, true)
}

// A shortAnswer is the answer about a row or a lock file.
type shortAnswer struct {
	reader convoyKey // the leader may have checked its permissions, so nobody else gets the answer
	row    *dcpb.KVGetReply
	file   *dcpb.LockStatReply
}

// A leaseRequest is one attempt at a read. It is empty if that asks for no lease.
type leaseRequest struct {
	c      *Client
	wire   *dcpb.ShortLeaseRequest
	reader convoyKey
	lookup bool
	asked  time.Time
	ends   *endBatch // that travel with it
}

// askShortLease is called just before a read is sent. The caller must tell r.ends of the outcome.
func (c *Client) askShortLease(reader convoyKey) (r leaseRequest) {
	if !reader.shortLease {
		return r
	}
	r = leaseRequest{c: c, reader: reader, lookup: !reader.values, asked: time.Now()}
	r.reader.values, r.ends = false, c.ends.take(reader.group, nil)
	r.wire = &dcpb.ShortLeaseRequest{
		Client: c.window.client, Seq: c.window.upcoming(), LengthNs: int64(c.shortLeases.Needed()),
	}
	return r
}

// keep stores an answer if it came with a lease and is small.
func (r *leaseRequest) keep(name string, a shortAnswer) {
	if r.wire != nil && (a.row.GetShortLease() || a.file.GetShortLease()) &&
		len(a.row.GetValue())+len(a.file.GetFile().GetValue()) <= dc.SmallValueBytes {
		a.reader = r.reader
		length := cmp.Or(time.Duration(a.row.GetShortLeaseNs()), dc.ShortLease)
		terms := holder.Terms{Seq: r.wire.Seq, Asked: r.asked, Length: length, Lookup: r.lookup}
		r.c.shortLeases.Keep(r.reader.table, name, a, terms)
	}
}

// shortLeased returns the answer to a read, if that is known under a short lease.
func (c *Client) shortLeased(reader convoyKey, name string) (a shortAnswer, ok bool) {
	if !reader.shortLease {
		return a, false
	}
	a, ok = c.shortLeases.Find(reader.group, reader.table, name, !reader.values)
	lacksValue := reader.values && a.row.GetRow().GetSize()+a.file.GetFile().GetSize() > dc.SmallValueBytes
	reader.values = false
	return a, ok && a.reader == reader && !lacksValue
}
