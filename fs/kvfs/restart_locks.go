package kvfs

import (
	"context"
	"maps"
	"math"
	"slices"

	"missingos/fs/locktable"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// The locks of rows are restored for the whole node before any request is served, and each handle then claims its own.
// If they came back with their handles, a process could take a lock whose holder has not been resumed yet.

type savedLocks struct {
	LastID uint64
	Leases []savedLease `json:",omitempty"`
}

type savedLease struct {
	Table     uint64
	Key, Name []byte
	Flock     bool                   `json:",omitempty"`
	Exclusive bool                   `json:",omitempty"`
	Lease     *client.SavedLockLease `json:",omitempty"`
	Locks     []locktable.Lock
	Holders   []savedHolder
}

type savedHolder struct {
	Owner, Handle   uint64
	Lease           *client.SavedLockLease `json:",omitempty"`
	Lost, Exclusive bool                   `json:",omitempty"`
}

// suspend returns the id under which the locks of h will be saved; 0 if it has none.
func (h *lockHandle) suspend() uint64 {
	t := h.locks
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(h.ownersLocked()) == 0 {
		return 0
	}
	return h.idLocked()
}

func (h *lockHandle) idLocked() uint64 {
	if h.id == 0 {
		h.locks.lastID++
		h.id = h.locks.lastID
	}
	return h.id
}

// ownersLocked returns a lock of the whole row for each owner that has locked through h.
func (h *lockHandle) ownersLocked() (all []locktable.Lock) {
	for _, flock := range []bool{false, true} {
		if x := h.locks.leases[leaseID{h.row, flock}]; x != nil {
			for owner, o := range x.holders {
				if o.handle == h {
					all = append(all, locktable.Lock{End: math.MaxUint64, Owner: owner, Flock: flock})
				}
			}
		}
	}
	return all
}

// save describes all locks. No request may be running.
func (t *rowLocks) save() (saved savedLocks) {
	saveLease := func(x *client.LockLease) *client.SavedLockLease {
		if x == nil {
			return nil
		}
		return new(x.Save())
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, x := range t.leases {
		s := savedLease{Table: id.table, Key: []byte(id.key), Flock: id.flock, Locks: t.local.Held(id.rowID, id.flock)}
		for owner, o := range x.holders {
			h := savedHolder{Owner: owner, Handle: o.handle.idLocked(), Lost: o.lost, Exclusive: o.exclusive}
			if !o.lost { // otherwise the lease is being released
				h.Lease = saveLease(o.lease)
			}
			s.Name, s.Holders = []byte(o.handle.name), append(s.Holders, h)
		}
		select {
		case <-x.turn:
			s.Lease, s.Exclusive = saveLease(x.lease), x.exclusive
			x.unlock()
		default: // only releaseUnclaimed can have the turn, and the lease may then be given up or weakened
			for i := range s.Holders {
				s.Holders[i].Lost, s.Holders[i].Lease = true, nil
			}
		}
		if len(s.Holders) > 0 {
			saved.Leases = append(saved.Leases, s)
		}
	}
	saved.LastID = t.lastID
	return saved
}

func (t *rowLocks) restore(saved savedLocks, store *client.Lock) {
	claimed := map[[2]uint64]*client.LockLease{}
	claim := func(s *client.SavedLockLease) *client.LockLease {
		if s == nil {
			return nil
		}
		id := [2]uint64{s.Session, s.Owner}
		if claimed[id] == nil {
			claimed[id] = store.Claim(*s)
		}
		return claimed[id]
	}
	t.lastID, t.unclaimed = saved.LastID, map[uint64]*lockHandle{}
	for _, s := range saved.Leases {
		id := leaseID{rowID{s.Table, string(s.Key)}, s.Flock}
		x := t.use(id)
		x.lease, x.exclusive = claim(s.Lease), s.Exclusive
		for _, o := range s.Holders {
			h := t.unclaimed[o.Handle]
			if h == nil {
				h = &lockHandle{locks: t, row: id.rowID, name: string(s.Name), id: o.Handle}
				h.locked.Store(true)
				t.unclaimed[o.Handle] = h
			}
			x.holders[o.Owner] = holder{handle: h, lease: claim(o.Lease), lost: o.Lost, exclusive: o.Exclusive}
		}
		for _, l := range s.Locks {
			_ = t.local.Lock(context.Background(), id.rowID, l, false) // they did not conflict before
		}
		t.unuse(id, x)
	}
}

// claim returns the lockHandle of the previous daemon that has an id, or h as one that has lost its locks.
func (h *lockHandle) claim(id uint64) *lockHandle {
	t := h.locks
	t.mu.Lock()
	defer t.mu.Unlock()
	if found := t.unclaimed[id]; found != nil {
		delete(t.unclaimed, id)
		return found
	}
	h.die(dc.Errorf(dc.Stale, "kv.lock", h.name, "the lock was lost while the daemon restarted, so open the row again"))
	return h
}

func (h *lockHandle) die(why error) {
	h.locked.Store(true)
	h.dead.Store(&dc.Error{Kind: dc.KindOf(why), Err: why})
}

func (h *lockHandle) unclaim() {
	if !h.locked.Load() {
		return
	}
	t := h.locks
	t.mu.Lock()
	defer t.mu.Unlock()
	if h.id != 0 && t.unclaimed != nil {
		t.unclaimed[h.id] = h
	}
}

func (t *rowLocks) releaseUnclaimed(ctx context.Context) {
	t.mu.Lock()
	handles := slices.Collect(maps.Values(t.unclaimed))
	t.unclaimed = nil
	t.mu.Unlock()
	for _, h := range handles {
		t.mu.Lock()
		held := h.ownersLocked()
		t.mu.Unlock()
		for _, l := range held {
			_ = h.UnlockRange(ctx, l) // a release goes on in the background
		}
	}
}
