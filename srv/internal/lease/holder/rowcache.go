package holder

import (
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// leasedBytes bounds the keys and values that are kept of one group, in at most about 32,000 rows. The least recently
// used go first.
const leasedBytes = 16 * dc.MiB

// A Row is an answer about a row. It is never changed.
type Row interface {
	// Bytes is how much memory its key and value take.
	Bytes() int
}

// A cachedRow is kept in a Cache under the hash of its question, and each lease that it needs is an empty entry there.
type cachedRow struct {
	Row
	leases []*cachedFile
}

func (r *cachedRow) bytes() int {
	if r == nil {
		return 0
	}
	return r.Bytes()
}

// KeepRow keeps an answer unless one of its leases was revoked while it was on its way.
func (c *Cache) KeepRow(t Ticket, id file.Ino, row Row, leases []uint64) {
	c.keep(t, &dcpb.DataGrant{Connection: t.conn}, func(ok func(file.Ino) bool) {
		if slices.ContainsFunc(leases, func(lease uint64) bool { return !ok(file.Ino(lease)) }) {
			return
		}
		c.dropLocked(c.files[id])
		r := &cachedRow{Row: row}
		for _, lease := range leases {
			r.leases = append(r.leases, c.fileLocked(file.Ino(lease)))
		}
		c.fileLocked(id).row = r
		for c.bytes += r.bytes(); c.bytes > leasedBytes; c.evicted++ {
			c.dropLocked(c.order.Back().Value.(*cachedFile))
		}
	})
}

// Row returns the row under id if it answers the question and all its leases are held, or nil. c may be nil. A row that
// is not kept does not count as a use of the cache.
func (c *Cache) Row(id file.Ino, answers func(Row) bool) Row {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.knownLocked(id)
	if f == nil || f.row == nil || !answers(f.row.Row) || !c.Valid() {
		return nil
	}
	for _, lease := range f.row.leases {
		if c.knownLocked(lease.ino) != lease { // one that was revoked and granted again is another entry
			c.dropLocked(f)
			return nil
		}
	}
	return f.row.Row
}
