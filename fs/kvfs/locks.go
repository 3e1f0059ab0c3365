package kvfs

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/fs/locktable"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// A row's locks have two levels. A locktable.Table orders the processes of this node, with all the rules of flock(2)
// and fcntl(2). The node holds one lease in the lock store for all of them, in the strongest mode that any has, so
// between nodes a lock of a part of a row counts for the whole row.

// upgradeRetry is the longest pause between attempts to make a lease exclusive that other nodes share.
const upgradeRetry = 500 * time.Millisecond

// Locks is what locks on rows need of the lock store; *client.Lock is one.
type Locks interface {
	CheckRowLocks() error
	Acquire(ctx context.Context, name string, exclusive, wait bool) (*client.LockLease, error)
	Holders(ctx context.Context, name string) ([]client.LockHold, error)
}

var _ Locks = (*client.Lock)(nil)

type rowID struct {
	table uint64
	key   string
}

// A leaseID names one of a row's two leases: flock and fcntl locks do not see each other.
type leaseID struct {
	rowID
	flock bool
}

func (id leaseID) name() string { return dc.RowLock(id.table, id.key, id.flock) }

type rowLocks struct {
	store Locks // nil: locks are this node's only
	local locktable.Table[rowID]

	mu     sync.Mutex
	leases map[leaseID]*rowLease

	lastID    uint64                 // of a lockHandle
	unclaimed map[uint64]*lockHandle // of the previous daemon, by id
}

// A rowLease exists while a process of this node holds or wants the lock.
type rowLease struct {
	calls   int               // that use it; guarded by rowLocks.mu
	holders map[uint64]holder // by owner; guarded by rowLocks.mu

	turn      chan struct{} // holds a token while nobody uses the rest
	queued    atomic.Bool   // who has the turn is waiting for another node
	lease     *client.LockLease
	exclusive bool
}

// A holder is an owner whose lock has been granted on both levels.
type holder struct {
	handle *lockHandle
	lease  *client.LockLease // nil if the lock is this node's only
	lost   bool              // although the session lives

	exclusive bool // the lease was, when the owner last got a lock
}

// A lockHandle is the locking half of an open row.
type lockHandle struct {
	locks  *rowLocks
	row    rowID
	name   string
	id     uint64 // given when it is saved for the next daemon
	locked atomic.Bool
	dead   atomic.Pointer[dc.Error] // a lock was lost: the answer to everything from then on
}

// LockRange takes the lock among this node's processes, and then among the nodes.
func (h *lockHandle) LockRange(ctx context.Context, l locktable.Lock, wait bool) error {
	if err := h.lost(); err != nil {
		return err
	}
	if l.Flock && wait && l.Exclusive && h.holdsShared(l) {
		// flock(2) gives up a shared lock before it waits, so that two who upgrade do not wait for each other.
		if err := h.UnlockRange(ctx, l); err != nil {
			return err
		}
	}
	id, t := leaseID{h.row, l.Flock}, h.locks
	x := t.use(id)
	defer t.unuse(id, x)
	before := t.local.Held(h.row, l.Flock)
	if err := t.local.Lock(ctx, h.row, l, wait); err != nil {
		return err
	}
	h.locked.Store(true)
	backoff := retry.Backoff{First: 10 * time.Millisecond, Max: upgradeRetry}
	for {
		err := h.take(ctx, id, x, l, wait)
		if err == nil {
			return nil
		}
		if wait && dc.KindOf(err) == dc.Again {
			if backoff.Wait(ctx) {
				continue
			}
			err = ctx.Err()
		}
		t.local.Revert(h.row, l, before)
		return dc.Wrap(err, "kv.lock", h.name)
	}
}

// take makes the node's lease strong enough for l. It does not queue to upgrade one, which would give it up meanwhile.
func (h *lockHandle) take(ctx context.Context, id leaseID, x *rowLease, l locktable.Lock, wait bool) error {
	t := h.locks
	if err := x.lock(ctx, !wait); err != nil {
		return err
	}
	defer x.unlock()
	if x.lease != nil && x.lease.Err() != nil {
		x.lease.Abandon()
		x.lease = nil
	}
	switch {
	case t.store == nil:
	case x.lease == nil:
		if err := t.store.CheckRowLocks(); err != nil {
			synth.Report(ctx, dc.Errorf(dc.Unsupported, "kv.lock", h.name, "the lock holds on this node only: %w", err))
			break
		}
		x.queued.Store(wait)
		lease, err := t.store.Acquire(client.WithRowKey(ctx, id.key), id.name(), l.Exclusive, wait)
		x.queued.Store(false)
		if err != nil {
			return err
		}
		x.lease, x.exclusive = lease, l.Exclusive
	case l.Exclusive && !x.exclusive:
		if err := t.convert(ctx, x, true); err != nil {
			return err
		}
	}
	t.mu.Lock()
	if old, ok := x.holders[l.Owner]; !ok || old.lease == nil || old.lease == x.lease { // a lost lock stays lost
		x.holders[l.Owner] = holder{handle: h, lease: x.lease, exclusive: x.exclusive}
	}
	t.mu.Unlock()
	return t.weaken(ctx, id, x)
}

// UnlockRange gives up the bytes of l, and as much of the node's lease as its processes need no longer.
func (h *lockHandle) UnlockRange(ctx context.Context, l locktable.Lock) error {
	id, t := leaseID{h.row, l.Flock}, h.locks
	if !t.holds(id, l.Owner) {
		return nil
	}
	_ = h.lost() // a loss is remembered beyond the lock
	x := t.use(id)
	defer t.unuse(id, x)
	// The turn comes first, so that the next process of this node queues behind the other nodes. Who has the turn and
	// is waiting for another node has no lease to give up.
	turn := x.lock(context.WithoutCancel(ctx), true) == nil
	t.local.Unlock(h.row, l)
	if !slices.ContainsFunc(t.local.Held(h.row, l.Flock), func(o locktable.Lock) bool { return o.Owner == l.Owner }) {
		t.mu.Lock()
		delete(x.holders, l.Owner)
		t.mu.Unlock()
	}
	if !turn {
		return nil
	}
	defer x.unlock()
	return dc.Wrap(t.weaken(ctx, id, x), "kv.unlock", h.name)
}

// ConflictingLock is F_GETLK. A lock of another node is shown as one of the whole row by process 0.
func (h *lockHandle) ConflictingLock(ctx context.Context, l locktable.Lock) (locktable.Lock, bool, error) {
	t := h.locks
	if held, ok := t.local.Conflict(h.row, l); ok || t.store == nil {
		return held, ok, nil
	}
	holds, err := t.store.Holders(client.WithRowKey(ctx, h.row.key), leaseID{h.row, l.Flock}.name())
	who, _ := dc.PrincipalOf(ctx)
	for _, held := range holds {
		if held.Node != who.Node && (held.Exclusive || l.Exclusive) {
			return locktable.Lock{End: locktable.End, Exclusive: held.Exclusive}, true, nil
		}
	}
	return locktable.Lock{}, false, err
}

// lost returns dc.Stale for ever once a lock that was taken through this descriptor has been lost.
func (h *lockHandle) lost() error {
	if !h.locked.Load() {
		return nil
	}
	h.locks.mu.Lock()
	for _, flock := range []bool{false, true} {
		if x := h.locks.leases[leaseID{h.row, flock}]; x != nil {
			for _, o := range x.holders {
				if o.handle == h && (o.lost || o.lease != nil && o.lease.Err() != nil) {
					h.dead.Store(dc.Errorf(dc.Stale, "kv.lock", h.name,
						"the lock was lost while this node could not reach the lock group, so open the row again"))
				}
			}
		}
	}
	h.locks.mu.Unlock()
	if err := h.dead.Load(); err != nil {
		return err
	}
	return nil
}

func (h *lockHandle) holdsShared(l locktable.Lock) bool {
	return slices.ContainsFunc(h.locks.local.Held(h.row, l.Flock), func(o locktable.Lock) bool {
		return o.Owner == l.Owner && !o.Exclusive
	})
}

// weaken releases a lease that nobody holds, and makes one shared that nobody holds exclusively. The caller has the turn.
func (t *rowLocks) weaken(ctx context.Context, id leaseID, x *rowLease) error {
	t.mu.Lock()
	unused := true
	for _, o := range x.holders {
		unused = unused && o.lease != x.lease
	}
	t.mu.Unlock()
	lease := x.lease
	switch {
	case lease == nil:
		return nil
	case unused:
		x.lease = nil
		return lease.Release(ctx)
	case x.exclusive && !slices.ContainsFunc(t.local.Held(id.rowID, id.flock), isExclusive):
		return t.convert(ctx, x, false)
	}
	return nil
}

func isExclusive(l locktable.Lock) bool { return l.Exclusive }

// convert is not interrupted, because a conversion that fails releases the lease, which others rely on.
func (t *rowLocks) convert(ctx context.Context, x *rowLease, exclusive bool) error {
	err := x.lease.Convert(context.WithoutCancel(ctx), exclusive, false)
	if err == nil {
		x.exclusive = exclusive
	} else if dc.KindOf(err) != dc.Again {
		x.lease = nil
		t.mu.Lock()
		defer t.mu.Unlock()
		for owner, o := range x.holders {
			o.lost = true
			x.holders[owner] = o
		}
	}
	return err
}

// lock takes the turn. With try it is dc.Again if who has the turn waits for another node.
func (x *rowLease) lock(ctx context.Context, try bool) error {
	var poll <-chan time.Time
	for {
		if try && x.queued.Load() {
			return dc.Errorf(dc.Again, "", "", "another node holds the lock")
		}
		if try {
			poll = time.After(10 * time.Millisecond)
		}
		select {
		case <-x.turn:
			return nil
		case <-poll:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (x *rowLease) unlock() { x.turn <- struct{}{} }

func (t *rowLocks) holds(id leaseID, owner uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	x := t.leases[id]
	return x != nil && x.holders[owner].handle != nil
}

func (t *rowLocks) use(id leaseID) *rowLease {
	t.mu.Lock()
	defer t.mu.Unlock()
	x := t.leases[id]
	if x == nil {
		if t.leases == nil {
			t.leases = map[leaseID]*rowLease{}
		}
		x = &rowLease{holders: map[uint64]holder{}, turn: make(chan struct{}, 1)}
		x.unlock()
		t.leases[id] = x
	}
	x.calls++
	return x
}

func (t *rowLocks) unuse(id leaseID, x *rowLease) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if x.calls--; x.calls == 0 && len(x.holders) == 0 {
		delete(t.leases, id)
	}
}
