package kernelcache

import (
	"context"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
)

// This file connects long entries (docs/design/long-entries.md) to requests and leases. long_upkeep.go has what runs
// in the background.

const (
	// A long promise needs a lease with promiseLeft to go. The daemon withdraws all below lapseLeft, and the notifier
	// withdraws their attributes at guardLeft if the daemon has not.
	promiseLeft = time.Second
	lapseLeft   = 700 * time.Millisecond
	guardLeft   = 500 * time.Millisecond
)

// A Link does the I/O for the long entries of a connection. Only the methods that say so may block.
type Link interface {
	// LeaseOf returns the lease under which the keeper hears of changes of ino, or nil.
	LeaseOf(ino file.Ino) file.Lease
	// Generation changes with the policy and with the notifier. ready says that long promises may be made.
	Generation() (generation uint64, ready bool)

	// Record blocks until the next daemon would find a name. A promise is refused sooner than a rename.
	Record(p Place, ino file.Ino, forPromise bool) (Slot, error)
	Release(Slot)

	// Guard tells the notifier whose attributes to withdraw for a slot; 0 is none.
	Guard(Slot, file.Ino)
	// GuardAfter has it do that after d, unless this is called again before. With 0 it does nothing.
	GuardAfter(d time.Duration)
	// Guarded is when it last began to do that, if it has finished.
	Guarded() time.Time

	// Expire begins to expire names. It may block briefly.
	Expire(dir file.Ino, names []string) Expiry
	// HasTaken tells that a thread has gone on after the answer to a request. It may block briefly.
	HasTaken(thread uint32, request uint64) bool
	// CallOf returns the call in which a thread waits for an answer. It may block briefly.
	CallOf(thread uint32) Call
	// OldestRequest identifies one that is being served and whose thread may hold the lock of dir, or is 0.
	OldestRequest(dir file.Ino, except []uint32) uint64
}

// An Expiry is a batch of notifications that is being sent.
type Expiry interface {
	// Done gives true if all were sent.
	Done() <-chan bool
	// Blocked tells that the sender waits for the directory's lock. It may block briefly.
	Blocked() bool
}

// longEntries is the part of a Cache that has long entries. It is guarded by Cache.mu.
type longEntries struct {
	*longNames
	gates gates
	link  Link

	leases     map[file.Lease]uint64 // on which entries rest, with their generations
	generation uint64                // of the link, for those entries

	life      context.Context
	stop      context.CancelFunc
	workers   sync.WaitGroup
	wake      chan struct{}
	keeping   bool              // keepUp runs
	expirers  map[file.Ino]bool // the directories for which expireAll runs
	lastSweep time.Time
}

// AttachLong follows Attach, and comes before the first request. left are the records of earlier daemons.
func (k *Cache) AttachLong(link Link, left []Record) {
	l := &longEntries{
		longNames: newLongNames(cacheEffects{k}), link: link, leases: map[file.Lease]uint64{},
		wake: make(chan struct{}, 1), expirers: map[file.Ino]bool{},
	}
	l.life, l.stop = context.WithCancel(context.Background())
	k.withdraw(func(time.Time) {
		k.long = l
		for _, r := range left {
			l.inherit(r, k.crashed)
		}
		k.keepUpLocked()
	})
}

// DetachLong comes when no request is served any more. It returns the slots of the names that the kernel may keep.
func (k *Cache) DetachLong() (left []Slot) {
	var l *longEntries
	k.withdraw(func(time.Time) {
		if l = k.long; l != nil {
			l.stop()
			l.loseAll()
		}
	})
	if l == nil {
		return nil
	}
	l.workers.Wait()
	k.mu.Lock()
	defer k.mu.Unlock()
	k.long = nil
	l.link.GuardAfter(0)
	for _, d := range l.dirs {
		for _, n := range d.names {
			left = append(left, n.Slot)
		}
	}
	return left
}

// cacheEffects are the longEffects of a Cache, whose lock is held.
type cacheEffects struct{ k *Cache }

func (e cacheEffects) withdrawAttrs(n *longName, changed bool) {
	k, now := e.k, time.Now()
	// A notification that is not needed could discard an answer with new attributes.
	guarded := changed && n.attrs && n.flights == 0 && n.taken.Before(k.long.link.Guarded())
	if !guarded {
		k.queue = append(k.queue, n.Ino)
	}
	k.unguard = append(k.unguard, n)
	known := k.inodeLocked(n.Ino, now)
	if known != nil && !guarded {
		known.promised = time.Time{}
	}
	if known != nil && changed {
		k.disturbLocked(n.Ino, known, now)
	}
}

func (e cacheEffects) closeGate(dir file.Ino) {
	if d := e.k.inodes[dir]; d != nil {
		e.k.invalidateLocked(dir, d, time.Now())
	}
}

func (e cacheEffects) release(slot Slot) {
	e.k.long.link.Guard(slot, 0)
	e.k.long.link.Release(slot)
}

// unguardLocked ends the notifier's care for attributes whose withdrawal has been sent.
func (k *Cache) unguardLocked(names []*longName) {
	for _, n := range names {
		if l := k.long; l != nil && !n.attrs && l.at(n.Place) == n {
			l.link.Guard(n.Slot, 0)
		}
	}
}

// loseLongLocked withdraws the long entry of a file, if it has one.
func (k *Cache) loseLongLocked(ino file.Ino) {
	if k.long != nil {
		k.long.lose(ino)
	}
}

// checkLeasesLocked withdraws all long entries unless everything on which they rest still holds. Otherwise it gives
// the notifier its next deadline.
func (k *Cache) checkLeasesLocked() {
	l := k.long
	if len(l.leases) == 0 {
		return
	}
	generation, holds := l.link.Generation()
	holds = holds && generation == l.generation
	least := LongFor
	for lease, generation := range l.leases {
		least = min(least, lease.Left())
		holds = holds && lease.Valid() && lease.Generation() == generation // Valid has it renewed
	}
	if holds && least >= lapseLeft && len(l.files) > 0 {
		l.link.GuardAfter(least - guardLeft)
		return
	}
	clear(l.leases)
	l.loseAll()
	chans.Wake(l.wake)
}

// isClosedLocked tells whether paths through a directory must wait.
func (k *Cache) isClosedLocked(dir file.Ino) bool {
	l := k.long
	if l == nil || l.dirs[dir] == nil {
		return false
	}
	k.checkLeasesLocked()
	return l.isClosed(dir)
}

// restOnLocked returns true if a is what its lease says, and has that lease watched from now on. The caller makes its
// promise, and then calls checkLeasesLocked for the deadline.
func (k *Cache) restOnLocked(a file.Attr) bool {
	l := k.long
	k.checkLeasesLocked()
	lease := l.link.LeaseOf(a.Ino)
	generation, ready := l.link.Generation()
	if lease == nil || !ready || l.life.Err() != nil {
		return false
	}
	term := lease.Generation() // first: what follows must not be of an earlier one
	if leased, left := k.leases.Leased(a.Ino); leased != a || left < promiseLeft {
		return false
	}
	if len(l.leases) == 0 {
		l.generation = generation
	}
	if _, watched := l.leases[lease]; !watched {
		l.leases[lease] = term
	}
	return true
}

// LengthenName follows a PromiseName that has promised the name, and gives the times to live to answer with. closed,
// which is called under the lock, tells that the file is not open, and still is as for PromiseAttr.
func (k *Cache) LengthenName(
	h *fuse.InHeader, name string, a file.Attr, ofAttr time.Duration, still, closed func(file.Ino) bool,
) (_, _ time.Duration) {
	r, began := Record{Place: Place{file.Ino(h.NodeId), name}, Ino: a.Ino}, time.Now()
	if !Quiet(a, began) || a.Nlink != 1 {
		return KeptFor, ofAttr
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	l := k.long
	if l == nil || l.count >= k.limit {
		return KeptFor, ofAttr
	}
	if may, isNew := l.mayPromise(r.Place, r.Ino, began); may && isNew {
		k.mu.Unlock()
		r.Slot, _ = l.link.Record(r.Place, r.Ino, true) // without a slot the promise stays short
		k.mu.Lock()
	}

	// All conditions are checked under one hold of the lock, so that no revocation falls between them and the promise.
	now := time.Now()
	timely := now.Sub(began) < tickLag // PromiseName counts on an answer without delay
	named, _ := k.leases.LeasedName(r.Dir, name)
	leased := timely && k.long == l && named == a.Ino && still(a.Ino) && k.restOnLocked(a)
	may, isNew := l.mayPromise(r.Place, r.Ino, now)
	may = may && leased && (r.Slot != 0 || !isNew)
	if r.Slot != 0 && !(may && isNew) {
		l.link.Release(r.Slot)
	}
	if !timely {
		return 0, 0
	} else if !may {
		return KeptFor, ofAttr
	}
	l.promiseName(r, h.Pid, h.Unique, now)
	ofAttr = k.lengthenAttrLocked(h, a.Ino, ofAttr, closed, now)
	k.checkLeasesLocked()
	k.keepUpLocked()
	return LongFor, ofAttr
}

// LengthenAttr follows PromiseAttr, and gives the time to live to answer with.
func (k *Cache) LengthenAttr(
	h *fuse.InHeader, a file.Attr, ttl time.Duration, closed func(file.Ino) bool,
) time.Duration {
	k.mu.Lock()
	defer k.mu.Unlock()
	if l := k.long; ttl == 0 || l == nil || l.files[a.Ino] == nil || !k.restOnLocked(a) {
		return ttl
	}
	ttl = k.lengthenAttrLocked(h, a.Ino, ttl, closed, time.Now())
	k.checkLeasesLocked()
	return ttl
}

func (k *Cache) lengthenAttrLocked(
	h *fuse.InHeader, ino file.Ino, ttl time.Duration, closed func(file.Ino) bool, now time.Time,
) time.Duration {
	if known := k.inodes[ino]; ttl == 0 || known == nil || known.promised.IsZero() || !closed(ino) {
		return ttl
	}
	n := k.long.promiseAttrs(ino, h.Pid, h.Unique, now)
	if n == nil {
		return ttl
	}
	k.long.link.Guard(n.Slot, ino)
	return LongFor
}

// Opening withdraws the long attributes of a file that counts as open by now.
func (k *Cache) Opening(ino file.Ino) {
	k.mu.Lock()
	had := false
	if l := k.long; l != nil && l.files[ino] != nil {
		had = l.files[ino].attrs
		l.open(ino)
	}
	k.mu.Unlock()
	if had {
		k.flush()
	}
}

// HasLong tells whether a directory has long names.
func (k *Cache) HasLong(dir file.Ino) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.long != nil && k.long.dirs[dir] != nil
}

// Drain withdraws the long entries of a directory, so that each of its names is looked up again.
func (k *Cache) Drain(dir file.Ino) {
	k.withdraw(func(now time.Time) {
		if k.long != nil {
			k.long.drain(dir, now)
		}
	})
}

// RevokeLong withdraws all long entries.
func (k *Cache) RevokeLong() {
	k.withdraw(func(time.Time) {
		if k.long != nil {
			k.long.loseAll()
		}
	})
}

// A longMove is a long entry that a rename takes along.
type longMove struct {
	moved *longName
	to    Record
}

// Removes says that the change removes or replaces its name.
func (c *NameChange) Removes() { c.beginMove(Place{c.dir, c.name}) }

func (c *NameChange) beginMove(from Place) *longName {
	c.kernel.mu.Lock()
	defer c.kernel.mu.Unlock()
	if c.long = c.kernel.long; c.long == nil {
		return nil
	}
	c.leaves = append(c.leaves, from)
	return c.long.beginMove(from)
}

// Renames says that the change moves a name to its own, or exchanges the two. The kernel moves a name with its time to
// live, so the next daemon must know the new place before that. If this fails, the change must not be sent.
func (c *NameChange) Renames(from Place, exchange bool) error {
	to := Place{c.dir, c.name}
	source, target := c.beginMove(from), c.beginMove(to)
	err := c.record(source, to)
	if err == nil && exchange {
		err = c.record(target, from)
	}
	return err
}

func (c *NameChange) record(moved *longName, to Place) error {
	if moved == nil {
		return nil
	}
	slot, err := c.long.link.Record(to, moved.Ino, false)
	if err == nil {
		c.moves = append(c.moves, longMove{moved, Record{Place: to, Ino: moved.Ino, Slot: slot}})
	}
	return err
}

// endLongLocked doubts the long names that the change has concerned.
func (c *NameChange) endLongLocked() {
	if c.long == nil || c.long != c.kernel.long {
		return
	}
	for _, m := range c.moves {
		c.long.moveTo(m.to, m.moved)
	}
	for _, from := range c.leaves {
		c.long.endMove(from)
	}
	c.kernel.keepUpLocked()
}

// AwaitGate comes before the answer to a GETATTR, and blocks while ino is a directory with long names that may be
// wrong. If it returns false without an error, the answer must be ESTALE.
func (k *Cache) AwaitGate(ctx context.Context, thread uint32, ino file.Ino) (passed bool, _ error) {
	k.mu.Lock()
	if !k.isClosedLocked(ino) {
		k.mu.Unlock()
		return true, nil
	}
	l := k.long
	w := l.gates.arrive(thread, ino)
	k.expireLocked(ino)
	k.mu.Unlock()
	select {
	case v := <-w.verdict:
		if v == refuse {
			k.withdraw(func(time.Time) {}) // the repeated call must find all gates closed that the refusal closes
		}
		return v == pass, nil
	case <-ctx.Done():
		k.mu.Lock()
		defer k.mu.Unlock()
		l.gates.leave(w)
		return false, ctx.Err()
	}
}

// HasWaiters tells whether a request waits at a gate. Its end may depend on requests that have not been read.
func (k *Cache) HasWaiters() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.long != nil && len(k.long.gates.waiters) > 0
}
