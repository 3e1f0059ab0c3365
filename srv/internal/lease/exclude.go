package lease

import (
	"cmp"
	"context"
	"time"

	"missingos/srv/dc/file"
)

// Exclude is for a service that revokes before it proposes a change, and so needs neither [Table.Applying] nor
// [Table.Settle]. It waits until no node has a lease on any of inos, from this leader or an earlier one. None is
// granted until [Table.Include] is called with the same inos, which must happen after an error too.
//
// What had to be revoked stays excluded for the time of a lease, so frequent changes seldom wait.
func (t *Table) Exclude(ctx context.Context, inos []file.Ino) error {
	return cmp.Or(await(ctx, t.exclude(inos)), t.Lasts())
}

func (t *Table) exclude(inos []file.Ino) (wait []*change) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.heir != nil {
		wait = append(wait, &change{done: t.heir.gone})
	}
	for _, ino := range inos {
		t.excluded[ino]++
		if len(t.held[ino]) > 0 {
			c := &change{inos: []file.Ino{ino}, done: make(chan struct{})}
			t.markLocked(c)
			for len(t.held[ino]) > 0 {
				t.held[ino][0].revokeLocked(ino, c)
			}
			t.excluded[ino]++
			time.AfterFunc(t.ttl, func() { t.Include(c.inos) })
		}
		wait = append(wait, t.pending[ino]...) // another caller may have begun the revocation
	}
	return wait
}

// Include ends an exclusion. Reads that began before it are granted nothing.
func (t *Table) Include(inos []file.Ino) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.seq++
	now := time.Now()
	for _, ino := range inos {
		if t.excluded[ino]--; t.excluded[ino] == 0 {
			delete(t.excluded, ino)
		}
		if len(t.conns) > 0 { // otherwise no read that is under way wants a lease
			t.changed.add(ino, t.seq, now)
		}
	}
}

// Sessions returns the sessions that have a connection; nil while an earlier leader's leases may last, and after the
// term. lapsing says that the answer is about to change by the passing of time.
func (t *Table) Sessions() (sessions map[uint64]bool, lapsing bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.heir != nil || !t.leading {
		return nil, t.leading
	}
	sessions = map[uint64]bool{}
	for _, c := range t.conns {
		sessions[c.Session], lapsing = true, lapsing || c.stopped
	}
	return sessions, lapsing
}
