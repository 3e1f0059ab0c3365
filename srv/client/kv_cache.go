package client

import (
	"bytes"
	"context"
	"hash/maphash"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

const (
	leasedValueBytes = 64 * dc.KiB // of a larger row, only the attributes are kept
	leasedBytes      = 16 * dc.MiB // of the keys and values that are kept of one group

	// A row is leased after hotReads equal answers within heatWindow, if it was last written before quietRow. One read
	// through the mount asks up to four times.
	hotReads   = 8
	heatWindow = 10 * time.Second
	quietRow   = time.Second
	heatRows   = 32_768 // whose reads are counted at a time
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

// A cachedRow is an answer. It is kept in a fileCache under the hash of its question, and each lease that it needs is
// an empty entry there. It is never changed.
type cachedRow struct {
	question rowQuestion
	row      KVRow
	value    []byte
	hasValue bool
	leases   []*cachedFile
}

func (r *cachedRow) bytes() int {
	if r == nil {
		return 0
	}
	return len(r.question.key) + len(r.value)
}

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
	kept := l.cacheOf(q.caller.group, false).row(id, q, value)
	if kept != nil {
		l.hits.Add(1)
	} else if hot, withValue := l.heat.hot(id, value); hot && l.cfg.MayRead(who, t.Name, key) {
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
		l.heat.add(id, row.Revision, value)
	}
	return row, data, err
}

// lease reads a row and keeps it if the leader allows. Without a result the caller must read in the ordinary way.
func (l *RowLeases) lease(
	ctx context.Context, t Descriptor, id file.Ino, q rowQuestion, value bool,
) (*cachedRow, error) {
	cache := l.cacheOf(q.caller.group, l.k.c.cfg.Format012.Check() == nil)
	if cache == nil {
		return nil, nil
	}
	ticket := cache.ask()
	if ticket.conn == 0 {
		return nil, nil
	}
	l.heat.reset(id) // so that a leader that refuses is seldom asked
	var reply *dcpb.KVLeasedReply
	call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		h = proto.CloneOf(h) // an earlier attempt may still be reading it
		h.Hold = ticket.hold()
		request := &dcpb.KVGetRequest{Header: h, Table: t.ID, Key: []byte(q.key), Value: value}
		reply, err = dcpb.NewKVLeasesClient(cc).Get(ctx, request)
		return err
	}
	if err := l.k.c.Query(ctx, q.caller.group, call); err != nil || reply.Answer.Unfinished {
		return nil, err
	}
	r := &cachedRow{question: q, row: kvRow(reply.Answer.Row), value: bytes.Clone(reply.Answer.Value), hasValue: value}
	r.row.inherit(t, reply.Answer.Inherited)
	if len(reply.Leases) > 0 && len(r.value) <= leasedValueBytes {
		cache.keepRow(ticket, id, r, reply.Leases)
	}
	return r, nil
}

// keepRow keeps an answer unless one of its leases was revoked while it was on its way.
func (c *fileCache) keepRow(t ticket, id file.Ino, r *cachedRow, leases []uint64) {
	c.keep(t, &dcpb.DataGrant{Connection: t.conn}, func(ok func(file.Ino) bool) {
		if slices.ContainsFunc(leases, func(lease uint64) bool { return !ok(file.Ino(lease)) }) {
			return
		}
		c.dropLocked(c.files[id])
		for _, lease := range leases {
			r.leases = append(r.leases, c.fileLocked(file.Ino(lease)))
		}
		c.fileLocked(id).row = r
		for c.bytes += r.bytes(); c.bytes > leasedBytes; c.evicted++ {
			c.dropLocked(c.order.Back().Value.(*cachedFile))
		}
	})
}

// row returns the answer to a question if all its leases are held, or nil. c may be nil. A row that is not kept does
// not count as a use of the cache.
func (c *fileCache) row(id file.Ino, q rowQuestion, value bool) *cachedRow {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.knownLocked(id)
	if f == nil || f.row == nil || f.row.question != q || value && !f.row.hasValue || !c.valid() {
		return nil
	}
	for _, lease := range f.row.leases {
		if c.knownLocked(lease.ino) != lease { // one that was revoked and granted again is another entry
			c.dropLocked(f)
			return nil
		}
	}
	return f.row
}

// rowHeat counts the equal answers that the leaders have lately given, by the hash of their question.
type rowHeat struct {
	mu    sync.Mutex
	since time.Time
	rows  map[file.Ino]rowReads
}

type rowReads struct {
	revision dc.Revision
	count    int32
	value    bool // some had the value
}

func (h *rowHeat) add(id file.Ino, revision dc.Revision, value bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.rows) >= heatRows || time.Since(h.since) > heatWindow {
		h.rows, h.since = map[file.Ino]rowReads{}, time.Now()
	}
	r := h.rows[id]
	if r.revision != revision {
		r = rowReads{}
	}
	h.rows[id] = rowReads{revision, r.count + 1, r.value || value}
}

// hot tells whether a row is worth a lease, and whether with its value. A value that was not counted may be too large.
func (h *rowHeat) hot(id file.Ino, value bool) (hot, withValue bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.rows[id]
	return r.count >= hotReads && (r.value || !value) && time.Since(h.since) <= heatWindow, r.value
}

func (h *rowHeat) reset(id file.Ino) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.rows, id)
}
