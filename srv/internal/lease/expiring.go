package lease

import (
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
)

// maxDepth is how many components the name under an expiring lease can have. A grant takes time for each.
const maxDepth = 16

// maxReadAge is how long after its view began a value can still be leased, and so for how long changes are remembered.
const maxReadAge = dc.LongestShortLease

// Anybody is the holder of an expiring lease that no request gives up.
var Anybody = dc.RequestID{Seq: math.MaxUint64}

// Expiring has the expiring leases of one group. It never blocks, and its caller must serialize all calls.
type Expiring struct {
	longest   time.Duration
	inherited time.Time     // until then, leases of an earlier leader may be valid
	leases    map[Key]grant // under the key of each change that covers them
	changes   []*Change     // under way, or ended within maxReadAge: few enough to be searched one by one
	underWay  int
	resume    time.Time // nothing that was read before is leased

	leasesPruned, changesPruned time.Time
}

// A grant sums up the leases that a key covers.
type grant struct {
	client, seq uint64    // who was granted one last, and its first request that gives up all of its own
	until       time.Time // when those of that client expire
	others      time.Time // when those of the other clients do
}

// A Change is a command that is about to be proposed.
type Change struct {
	Began  time.Time
	Free   time.Time // when the leases that this leader has granted on its keys have expired
	Leased []Key     // those of its keys that have such leases, or had lately

	keys  []Key
	ended time.Time // zero while it is under way
}

// NewExpiring makes the table of a new leader, for leases of at most longest. inherits says that leases of an earlier
// leader may be left. None are if the group is empty, or if its replica.Kind.LeadAfter has outlasted them.
func NewExpiring(longest time.Duration, inherits bool) *Expiring {
	e := &Expiring{longest: longest, leases: map[Key]grant{}}
	if inherits {
		e.inherited = time.Now().Add(longest)
	}
	return e
}

// Inherited returns when the leases of earlier leaders have expired. A change of anything that can be leased waits for
// that as well as for its [Change.Free]. The time is constant, so this call needs no lock.
func (e *Expiring) Inherited() time.Time { return e.inherited }

// Grant leases a value until a time, unless it may have changed since it was read or be about to. read is when a
// linearizable view began, or zero if that is still to come. The holder gives the lease up before it sends the request
// to, or a later one.
func (e *Expiring) Grant(key Key, to dc.RequestID, read, until time.Time) bool {
	now := time.Now()
	e.prune(now)
	if read.IsZero() {
		read = now.Add(time.Nanosecond) // after each change that has ended
	}
	if now.Sub(read) >= maxReadAge || read.Before(e.resume) || strings.Count(key.Name, "/") >= maxDepth {
		return false
	}
	covers := func(k Key) bool { return k.Covers(key) }
	for _, c := range e.changes {
		if (c.ended.IsZero() || !c.ended.Before(read)) && slices.ContainsFunc(c.keys, covers) {
			return false
		}
	}
	e.record(Key{Table: key.Table, Name: key.Name}, to, until)
	if key.Expires {
		e.record(key, to, until)
	}
	return true
}

// record notes a lease under key and all keys above it.
func (e *Expiring) record(key Key, to dc.RequestID, until time.Time) {
	for top := false; !top; key, top = key.Parent(), key == key.Parent() {
		g := e.leases[key]
		if g.client != to.Client {
			g = grant{client: to.Client, others: later(g.others, g.until)}
		}
		g.seq, g.until = max(g.seq, to.Seq), later(g.until, until)
		e.leases[key] = g
	}
}

// Begin stops new leases on keys and below, for the request by. The caller waits until the change is free, proposes
// it, and calls [Expiring.End].
func (e *Expiring) Begin(by dc.RequestID, keys []Key) *Change {
	now := time.Now()
	e.prune(now)
	c := &Change{Began: now, Free: now, keys: keys}
	e.changes = append(e.changes, c)
	e.underWay++
	for _, k := range keys {
		g, ok := e.leases[k]
		if !ok {
			continue
		}
		c.Leased, c.Free = append(c.Leased, k), later(c.Free, g.others)
		if givenUp := g.client == by.Client && g.seq <= by.Seq; !givenUp {
			c.Free = later(c.Free, g.until)
		}
	}
	return c
}

// End lets what is read from now on be leased again. If the command may still be applied, the caller must prevent that.
func (e *Expiring) End(c *Change) (ended time.Time) {
	c.ended = time.Now()
	e.underWay--
	return c.ended
}

// Changing tells whether any change is under way.
func (e *Expiring) Changing() bool { return e.underWay > 0 }

// Affects tells whether a change that is under way may alter what a lookup of key finds: it names the key, something
// above or below it, or nothing at all.
func (e *Expiring) Affects(key Key) bool {
	value := Key{Table: key.Table, Name: key.Name, Expires: true}
	related := func(k Key) bool { return k.Covers(value) || key.Covers(k) }
	return e.Changing() && slices.ContainsFunc(e.changes, func(c *Change) bool {
		return c.ended.IsZero() && (len(c.keys) == 0 || slices.ContainsFunc(c.keys, related))
	})
}

// Pause refuses leases on all that is read before a time.
func (e *Expiring) Pause(until time.Time) { e.resume = later(e.resume, until) }

// prune forgets what no grant or change can depend on any more.
func (e *Expiring) prune(now time.Time) {
	if old := now.Add(-e.longest); e.leasesPruned.Before(old) {
		e.leasesPruned = now
		maps.DeleteFunc(e.leases, func(_ Key, g grant) bool { return later(g.until, g.others).Before(old) })
	}
	if old := now.Add(-maxReadAge); e.changesPruned.Before(old) {
		e.changesPruned = now
		e.changes = slices.DeleteFunc(e.changes, func(c *Change) bool {
			return !c.ended.IsZero() && c.ended.Before(old)
		})
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
