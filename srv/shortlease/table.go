package shortlease

import (
	"slices"
	"strings"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// backoff is for how many times the length of a change's wait no lease is granted. Changes thus wait for leases during
// at most a twentieth of the time.
const backoff = 20

// A Key names a value. As the key of a change it also covers all below it: an empty Name is the whole table, and the
// zero Key the whole group.
type Key struct {
	Table   uint64 // 0 in /dc/lock
	Name    string
	Expires bool // the value can be removed by a command that does not name it; a change covers only such values
}

func (k Key) covers(value Key) bool {
	if k.Table != 0 && k.Table != value.Table || k.Expires && !value.Expires {
		return false
	}
	rest, ok := strings.CutPrefix(value.Name, k.Name)
	return ok && (k.Name == "" || rest == "" || rest[0] == '/')
}

// A Table has the short leases of the groups of one service. The zero value is ready for use.
type Table struct {
	mu     sync.Mutex
	groups map[dc.GroupID]*group
}

// A group has the leases and changes of the last few milliseconds, which are few enough to be searched one by one.
type group struct {
	leases  []lease
	changes []*change
	pruned  time.Time
	resume  time.Time // no lease is granted before
	// unknown, if not zero, is when a change last ended that may still be applied. Commands are applied in the order
	// of their proposal, so the success of a later one settles it.
	unknown time.Time

	confirmedUntil time.Time // see Table.View
}

type lease struct {
	key         Key
	client, seq uint64
	until       time.Time
}

type change struct {
	keys         []Key
	began, ended time.Time // ended is zero while it is under way
}

func (c *change) covers(value Key) bool {
	return slices.ContainsFunc(c.keys, func(k Key) bool { return k.covers(value) })
}

// Grant leases a value that was read in a linearizable view, unless it may have changed since or be about to. asked is
// a moment between the arrival of the request and the start of the view.
func (t *Table) Grant(id dc.GroupID, r *dcpb.ShortLeaseRequest, key Key, asked time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	now, until := time.Now(), asked.Add(dc.ShortLease)
	g := t.groupLocked(id, now)
	if !now.Before(until) || asked.Before(g.resume) || !g.unknown.IsZero() {
		return false
	}
	for _, c := range g.changes {
		if (c.ended.IsZero() || !c.ended.Before(asked)) && c.covers(key) {
			return false
		}
	}
	g.leases = append(g.leases, lease{key, r.Client, r.Seq, until})
	return true
}

// Change waits, for at most dc.ShortLease, until the request by may change keys. The caller then proposes its command,
// and calls done with the error of that.
func (t *Table) Change(id dc.GroupID, by dc.RequestID, keys []Key) (done func(error)) {
	g, c := t.begin(id, by, keys)
	return func(err error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		c.ended = time.Now()
		switch {
		case err != nil && (dc.KindOf(err) == dc.Unavailable || dc.KindOf(err) == dc.Interrupted):
			g.unknown = c.ended
		case err == nil && !g.unknown.IsZero() && c.began.After(g.unknown):
			g.unknown, c.keys = time.Time{}, []Key{{}} // a read that is under way may have missed that change
		}
	}
}

// Await waits as [Table.Change] does, for a request that proposes nothing but has made readers of key wait.
func (t *Table) Await(id dc.GroupID, by dc.RequestID, key Key) {
	_, c := t.begin(id, by, []Key{key})
	t.mu.Lock()
	defer t.mu.Unlock()
	c.ended = time.Now()
}

func (t *Table) begin(id dc.GroupID, by dc.RequestID, keys []Key) (*group, *change) {
	t.mu.Lock()
	c := &change{keys: keys, began: time.Now()}
	g, free := t.groupLocked(id, c.began), c.began
	g.changes = append(g.changes, c)
	for _, l := range g.leases {
		givenUp := l.client == by.Client && l.seq <= by.Seq
		if !givenUp && l.until.After(free) && c.covers(l.key) {
			free = l.until
		}
	}
	wait := free.Sub(c.began)
	if resume := c.began.Add(backoff * wait); wait > 0 && resume.After(g.resume) {
		g.resume = resume
	}
	t.mu.Unlock()
	time.Sleep(wait)
	return g, c
}

// groupLocked returns the state of a group, less what no grant or change can depend on any more.
func (t *Table) groupLocked(id dc.GroupID, now time.Time) *group {
	g := t.groups[id]
	if g == nil {
		if t.groups == nil {
			t.groups = map[dc.GroupID]*group{}
		}
		g = &group{}
		t.groups[id] = g
	}
	if old := now.Add(-dc.ShortLease); g.pruned.Before(old) {
		g.pruned = now
		g.leases = slices.DeleteFunc(g.leases, func(l lease) bool { return l.until.Before(now) })
		g.changes = slices.DeleteFunc(g.changes, func(c *change) bool {
			return !c.ended.IsZero() && c.ended.Before(old)
		})
	}
	return g
}
