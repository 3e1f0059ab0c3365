package shortlease

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/replica"
	"missingos/storage"
)

// LeadAfter is the replica.Kind.LeadAfter that [Table.View] needs.
const LeadAfter = 20 * time.Millisecond

// LeadAfterLong is what [Table.GrantLong] needs instead. It is longer by as much as the leases, and the clocks' margin.
const LeadAfterLong = LeadAfter + (dc.LongestShortLease-dc.ShortLease)*6/5

// confirmedFor leaves room for a successor whose clock runs faster, and for a lease granted at the last moment.
var confirmedFor = leaseclock.Usable(LeadAfter) - dc.ShortLease

// View is r.View, but does not ask a majority again that has just confirmed the leader. Any successor was elected after
// that, and serves nothing for LeadAfter. It does commit what this leader has proposed, and its replicas show that, so
// the majority is always asked while a change is under way or has an unknown outcome.
func (t *Table) View(ctx context.Context, r replica.Replica, fn func(storage.Reader) error) error {
	return t.ViewOf(ctx, r, Key{}, fn)
}

// ViewOf is [Table.View] for a read of nothing but key, and so disregards changes of other values. A change that names
// any keys must name all that it creates.
func (t *Table) ViewOf(ctx context.Context, r replica.Replica, key Key, fn func(storage.Reader) error) error {
	t.mu.Lock()
	g, now := t.groupLocked(r.Group()), time.Now()
	current := leaseclock.Valid(g.confirmedUntil) && g.unknown.IsZero() && !g.Affects(key)
	t.mu.Unlock()
	if current {
		return r.Local(fn)
	}
	return r.View(ctx, func(rd storage.Reader) error {
		t.mu.Lock()
		g.confirmedUntil = now.Add(confirmedFor)
		t.mu.Unlock()
		return fn(rd)
	})
}
