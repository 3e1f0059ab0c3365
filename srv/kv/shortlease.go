package kv

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/shortlease"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// A getRequest is a request of Get or Gets.
type getRequest interface {
	GetHeader() *dcpb.Header
	GetTable() uint64
	GetShortLease() *dcpb.ShortLeaseRequest
}

// mayLease needs the gate, because a successor that runs 0.11 would not wait for a lease.
func (s *Service) mayLease(r getRequest) bool {
	return r.GetShortLease() != nil && s.cfg.Formats.Check(dc.Format012) == nil
}

// viewFor is viewRows. It relies on clocks only for a caller that does so itself.
func (s *Service) viewFor(
	ctx context.Context, op string, r getRequest, keys [][]byte, fn func(kv.Rows, *kv.Table) error,
) error {
	if !s.mayLease(r) {
		return s.viewRows(ctx, op, r.GetHeader(), r.GetTable(), keys, fn)
	}
	t, err := s.admitTerm(ctx, op, r.GetHeader())
	if err != nil {
		return err
	}
	var read shortlease.Key // the whole group
	if one, ok := r.(*dcpb.KVGetRequest); ok {
		read = leaseKey(one.Table, one.Key)
	}
	view := func(ctx context.Context, fn func(storage.Reader) error) error {
		return t.shortLeases.ViewOf(ctx, t.r, read, fn)
	}
	return t.viewCurrent(ctx, view, r.GetTable(), keys, withTable(op, r.GetTable(), fn))
}

// grantShort adds a short lease to the reply about a row if it can, and with it the value if that is small.
func (s *Service) grantShort(
	reply *dcpb.KVGetReply, r getRequest, viewer *kv.Viewer, key []byte, row *command.KVRow, asked time.Time,
) {
	if !s.mayLease(r) || row.Dir || reply.Unfinished || viewer.CheckNow(key, row, dc.MayRead) != nil {
		return
	}
	t := s.leaders.Of(dc.GroupID(r.GetHeader().GetGroup()))
	if t == nil || row.ExpiresMs != 0 && t.timeLeft(row.ExpiresMs) < 2*dc.LongestShortLease {
		return
	}
	leased := shortlease.Key{Table: r.GetTable(), Name: string(key), Expires: row.ExpiresMs != 0}
	if s.cfg.Formats.Check(dc.Format013) != nil { // a successor that runs 0.12 would not wait for a longer lease
		reply.ShortLease = t.shortLeases.Grant(t.r.Group(), r.GetShortLease(), leased, asked)
	} else if length := t.shortLeases.GrantLong(t.r.Group(), r.GetShortLease(), leased, asked); length > 0 {
		reply.ShortLease, reply.ShortLeaseNs = true, int64(length)
	}
	if reply.ShortLease && len(row.Value) <= dc.SmallValueBytes {
		reply.Value = row.Value
	}
}
