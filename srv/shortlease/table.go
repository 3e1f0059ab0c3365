package shortlease

import (
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease"
)

// backoff is for how many times the length of a change's wait no lease is granted. Changes thus wait for leases during
// at most a twentieth of the time.
const backoff = 20

// calmFor is for how long after a change has waited no lease exceeds dc.ShortLease. Changes thus wait for longer ones
// during at most a hundredth of the time, and not at all where readers and writers keep meeting.
const calmFor = 100 * dc.LongestShortLease

// A Key names a value. As the key of a change it also covers all below it.
type Key = lease.Key

// A Table has the short leases of the groups of one service. The zero value is ready for use.
type Table struct {
	mu     sync.Mutex
	groups map[dc.GroupID]*group
}

type group struct {
	*lease.Expiring
	// unknown, if not zero, is when a change last ended that may still be applied. Commands are applied in the order
	// of their proposal, so the success of a later one settles it.
	unknown time.Time

	waited         time.Time // when a change last had to wait for a lease
	confirmedUntil time.Time // see Table.View
}

// Grant leases a value that was read in a linearizable view, unless it may have changed since or be about to. asked is
// a moment between the arrival of the request and the start of the view.
func (t *Table) Grant(id dc.GroupID, r *dcpb.ShortLeaseRequest, key Key, asked time.Time) bool {
	return t.grant(id, r, key, asked, dc.ShortLease) > 0
}

// GrantLong is [Table.Grant] for as long as r asks, within limits. It returns the length, or 0. Every replica of the
// group must have [LeadAfterLong].
func (t *Table) GrantLong(id dc.GroupID, r *dcpb.ShortLeaseRequest, key Key, asked time.Time) time.Duration {
	return t.grant(id, r, key, asked, min(max(time.Duration(r.LengthNs), dc.ShortLease), dc.LongestShortLease))
}

func (t *Table) grant(
	id dc.GroupID, r *dcpb.ShortLeaseRequest, key Key, asked time.Time, length time.Duration,
) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	g, to := t.groupLocked(id), dc.RequestID{Client: r.Client, Seq: r.Seq}
	if asked.Before(g.waited.Add(calmFor)) {
		length = dc.ShortLease
	}
	if time.Since(asked) >= length || !g.unknown.IsZero() || !g.Grant(key, to, asked, asked.Add(length)) {
		return 0
	}
	return length
}

// Change waits, for at most the length of a lease, until the request by may change keys. The caller then proposes its
// command, and calls done with the error of that.
func (t *Table) Change(id dc.GroupID, by dc.RequestID, keys []Key) (done func(error)) {
	g, c := t.begin(id, by, keys)
	return func(err error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		switch ended := g.End(c); {
		case outcomeUnknown(err):
			g.unknown = ended
		case err == nil && !g.unknown.IsZero() && c.Began.After(g.unknown):
			g.unknown = time.Time{}
			g.Pause(ended.Add(time.Nanosecond)) // a read that is under way may have missed that change
		}
	}
}

// Await waits as [Table.Change] does, for a request that proposes nothing but has made readers of key wait.
func (t *Table) Await(id dc.GroupID, by dc.RequestID, key Key) {
	g, c := t.begin(id, by, []Key{key})
	t.mu.Lock()
	defer t.mu.Unlock()
	g.End(c)
}

func (t *Table) begin(id dc.GroupID, by dc.RequestID, keys []Key) (*group, *lease.Change) {
	t.mu.Lock()
	g := t.groupLocked(id)
	c := g.Begin(by, keys)
	wait := c.Free.Sub(c.Began)
	if wait > 0 {
		g.waited = c.Began
		g.Pause(c.Began.Add(backoff * min(wait, dc.ShortLease)))
	}
	t.mu.Unlock()
	time.Sleep(wait)
	return g, c
}

func (t *Table) groupLocked(id dc.GroupID) *group {
	if t.groups == nil {
		t.groups = map[dc.GroupID]*group{}
	}
	if t.groups[id] == nil {
		t.groups[id] = &group{Expiring: lease.NewExpiring(dc.ShortLease, false)} // see LeadAfter
	}
	return t.groups[id]
}

// outcomeUnknown tells whether a command whose proposal has failed may still be applied.
func outcomeUnknown(err error) bool {
	return err != nil && (dc.KindOf(err) == dc.Unavailable || dc.KindOf(err) == dc.Interrupted)
}
