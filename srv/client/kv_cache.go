package client

import (
	"bytes"
	"context"
	"hash/maphash"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease/holder"
)

const (
	leasedValueBytes = 64 * dc.KiB // of a larger row, only the attributes are kept
	quietRow         = time.Second // a row that was written since is not leased
)

var rowSeed = maphash.MakeSeed()

// A rowQuestion is all that the leader's answer to a read depends on besides the rows. An answer is used again only for
// the same question, so nobody gets from memory what the leader has given to somebody else.
type rowQuestion struct {
	caller     convoyKey // with the table and the group
	key        string
	table      dc.Perm
	generation uint64
}

// A cachedRow is an answer. It is kept under the hash of its question.
type cachedRow struct {
	question rowQuestion
	row      KVRow
	value    []byte
	hasValue bool
	until    time.Duration // by RowLeaseConfig.Clock, when the row may expire; 0: never
}

// Bytes implements holder.Row.
func (r *cachedRow) Bytes() int { return len(r.question.key) + len(r.value) }

// get is KV.GetAt of the present.
func (l *RowLeases) get(ctx context.Context, t Descriptor, key string, value bool) (KVRow, []byte, error) {
	who, known := dc.PrincipalOf(ctx)
	if !known || who.NeedsModes() { // only the leader checks the table's present mode for such a caller
		return l.k.get(ctx, t, key, 0, value, nil)
	}
	layout, err := l.k.layout(ctx, t, nil)
	if err != nil {
		return KVRow{}, nil, l.k.named(ctx, t, err)
	}
	q := rowQuestion{convoyKeyOf(ctx, t.ID, layout.groupOf(key)), key, t.Perm(), l.cfg.Generation()}
	id := file.Ino(maphash.Comparable(rowSeed, q))
	kept, _ := l.caches.Cache(q.caller.group, false).Row(id, func(row holder.Row) bool {
		r := row.(*cachedRow)
		return r.question == q && (r.hasValue || !value) && (r.until == 0 || l.cfg.Clock() < r.until)
	}).(*cachedRow)
	if kept != nil {
		l.hits.Add(1)
	} else if hot, withValue := l.heat.Hot(id, value); hot && l.cfg.MayRead(who, t.Name, key) {
		if kept, err = l.lease(ctx, t, id, q, withValue); retriable(err) { // its time is used up
			return KVRow{}, nil, l.k.named(ctx, t, err)
		}
	}
	switch {
	case kept != nil && value:
		return kept.row, bytes.Clone(kept.value), nil
	case kept != nil:
		return kept.row, nil, nil
	}
	row, data, err := l.k.get(ctx, t, key, 0, value, nil)
	if err == nil && len(data) <= leasedValueBytes && l.k.c.cfg.Now().Sub(row.ModTime).Abs() >= quietRow {
		l.heat.Add(id, row.Revision, value)
	}
	return row, data, err
}

// lease reads a row and keeps it if the leader allows. Without a result the caller must read in the ordinary way.
func (l *RowLeases) lease(
	ctx context.Context, t Descriptor, id file.Ino, q rowQuestion, value bool,
) (*cachedRow, error) {
	cache := l.caches.Cache(q.caller.group, l.k.c.cfg.Formats.Check(dc.Format012) == nil)
	if cache == nil {
		return nil, nil
	}
	ticket := cache.Ask()
	if ticket.Hold() == nil {
		return nil, nil
	}
	l.heat.Reset(id) // so that a leader that refuses is seldom asked
	var reply *dcpb.KVLeasedReply
	asked := l.cfg.Clock()
	call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		h = proto.CloneOf(h) // an earlier attempt may still be reading it
		h.Hold = ticket.Hold()
		request := &dcpb.KVGetRequest{Header: h, Table: t.ID, Key: []byte(q.key), Value: value}
		reply, err = dcpb.NewKVLeasesClient(cc).Get(ctx, request)
		return err
	}
	if err := l.k.c.Query(ctx, q.caller.group, call); err != nil || reply.Answer.Unfinished {
		return nil, err
	}
	r := &cachedRow{question: q, row: kvRow(reply.Answer.Row), value: bytes.Clone(reply.Answer.Value), hasValue: value}
	r.row.inherit(t, reply.Answer.Inherited)
	if reply.ExpiresInNs > 0 {
		r.until = asked + leaseclock.Usable(time.Duration(reply.ExpiresInNs))
	}
	if len(reply.Leases) > 0 && len(r.value) <= leasedValueBytes {
		cache.KeepRow(ticket, id, r, reply.Leases)
	}
	return r, nil
}
