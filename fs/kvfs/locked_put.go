package kvfs

import (
	"context"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// putWhileLocked makes a put conditional on the row's revision while a process of this node has the row locked. A put
// that is delayed until the lock is lost then cannot follow a write of the next holder. Unlike a fencing token, this
// costs the row's group no state for each lock.
func (v *value) putWhileLocked(ctx context.Context, p client.KVPut) (client.KVRow, error) {
	lease := v.locks.exclusiveLease()
	if lease != nil && lease.Err() == nil {
		v.lease = lease
	}
	if lease == nil || lease != v.lease { // the lock was lost before this descriptor's first write, if there was one
		return v.putByName(ctx, p)
	}
	conditional := p.IfRevision != 0
	for revision := v.revision; ; revision = 0 {
		if !conditional && revision == 0 {
			now, err := v.store.Stat(client.WithWait(ctx, false), v.table, v.path)
			if dc.KindOf(err) == dc.NotFound {
				err = v.removed("kv.put")
			}
			if err != nil {
				return client.KVRow{}, err
			}
			revision = now.Revision
		}
		if lease.Err() != nil {
			return client.KVRow{}, dc.Errorf(dc.Stale, "kv.put", v.locks.name,
				"this node has lost its lock on the row, so open the row again")
		}
		if !conditional {
			p.IfRevision = revision
		}
		if r, err := v.putByName(ctx, p); conditional || dc.KindOf(err) != dc.Conflict {
			return r, err
		}
	}
}

// exclusiveLease returns the lease under which a process of this node has locked the row exclusively; nil if none has.
func (h *lockHandle) exclusiveLease() *client.LockLease {
	h.locks.mu.Lock()
	defer h.locks.mu.Unlock()
	for _, flock := range []bool{false, true} {
		if x := h.locks.leases[leaseID{h.row, flock}]; x != nil {
			for _, o := range x.holders {
				if o.exclusive && o.lease != nil {
					return o.lease
				}
			}
		}
	}
	return nil
}
