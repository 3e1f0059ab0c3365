package shortlease

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/replica"
	"missingos/storage"
)

const (
	// LeadAfter is the replica.Kind.LeadAfter that [Table.View] needs.
	LeadAfter = 20 * time.Millisecond
	// confirmedFor leaves room for a successor whose clock runs faster, and for a lease granted at the last moment.
	confirmedFor = LeadAfter*7/8 - dc.ShortLease
)

// View is r.View, but does not ask a majority again that has just confirmed the leader. Any successor was elected after
// that, and serves nothing for LeadAfter. It does commit what this leader has proposed, and its replicas show that, so
// the majority is always asked while a change is under way or has an unknown outcome.
func (t *Table) View(ctx context.Context, r replica.Replica, fn func(storage.Reader) error) error {
	t.mu.Lock()
	now := time.Now()
	g := t.groupLocked(r.Group(), now)
	current := g.current(now)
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

// current also asks the wall clock, because the monotonic one stops while the machine is suspended.
func (g *group) current(now time.Time) bool {
	return now.Before(g.confirmedUntil) && now.Round(0).Before(g.confirmedUntil) && g.unknown.IsZero() &&
		!slices.ContainsFunc(g.changes, func(c *change) bool { return c.ended.IsZero() })
}
