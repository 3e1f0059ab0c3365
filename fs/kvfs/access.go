package kvfs

import (
	"cmp"
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/safeguard"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// Bits of a table's mode.
const (
	mayRead  = 4
	mayWrite = 2
)

// door is a control file that a table's owner may open, and whoever else has a right to the table. The service checks
// each row that a request reaches.
func door(t client.Descriptor, right uint32) synth.Attr {
	a := synth.Attr{Mode: 0o600, UID: t.UID, GID: t.GID}
	for _, shift := range []int{0, 3} {
		if t.Mode>>shift&right != 0 {
			a.Mode |= (mayRead | mayWrite) << shift
		}
	}
	return a
}

// current returns a table's descriptor as it is now: a directory or an open file may outlive a chmod. The answer comes
// from a cache that a chmod waits out. A table that was dropped looks as it did.
func current(ctx context.Context, s Store, t client.Descriptor) (client.Descriptor, error) {
	now, err := s.Table(ctx, t.Name)
	if errors.Is(err, dc.NotFound) || err == nil && now.ID != t.ID {
		return safeguard.Renamed(ctx, safeguards(s), t)
	}
	return now, err
}

// forCaller is current for a request that is about to be checked. Root's is not, and needs no newer descriptor.
func forCaller(ctx context.Context, s Store, t client.Descriptor) (client.Descriptor, error) {
	if p, _ := dc.PrincipalOf(ctx); p.UID == 0 {
		return t, nil
	}
	return current(ctx, s, t)
}

// byPath returns the ctx and the table for a change of an entry of d. The check of a change in the table's top
// directory needs the table's present mode.
func (d *dir) byPath(ctx context.Context) (context.Context, client.Descriptor, error) {
	t, err := forCaller(ctx, d.store, d.table)
	return synth.ByPath(ctx), t, err
}

// ownerOnly lets a table's owner and root through.
func ownerOnly(ctx context.Context, s Store, op string, t client.Descriptor) error {
	t, err := forCaller(ctx, s, t)
	if p, _ := dc.PrincipalOf(ctx); err == nil && !p.Owns(t.Perm()) {
		return dc.Errorf(dc.NotOwner, op, t.Name, "only its owner (uid %d) and root may do that to a table", t.UID)
	}
	return err
}

// A permSetter is a Store whose tables take chmod and chown.
type permSetter interface {
	SetTablePerm(ctx context.Context, t client.Descriptor, mode, uid, gid *uint32) (client.Descriptor, error)
}

var _ permSetter = (*client.KV)(nil)

// setTablePerm is chmod and chown of the table. One that changes nothing returns at once.
func (d *dir) setTablePerm(ctx context.Context, mode, uid, gid *uint32) error {
	t, err := current(ctx, d.store, d.table)
	if err != nil {
		return err
	}
	p, _ := dc.PrincipalOf(ctx)
	if perm, err := p.ChangePerm(t.Perm(), mode, uid, gid); err != nil || perm == t.Perm() {
		return dc.Wrap(err, "kv.setattr", t.Name)
	}
	setter, ok := d.store.(permSetter)
	if !ok {
		return dc.Errorf(dc.Unsupported, "kv.setattr", t.Name, "this store cannot change the owner or mode of a table")
	}
	_, err = setter.SetTablePerm(ctx, t, mode, uid, gid)
	return err
}

// setDirAttr changes a directory inside the table. One that nobody made gets a record of its own by that, which must have
// the owner and mode that the directory has shown so far.
func (d *dir) setDirAttr(ctx context.Context, mode, uid, gid *uint32, mtime *time.Time) error {
	t, err := current(ctx, d.store, d.table)
	if err != nil {
		return err
	}
	r, err := d.store.Stat(ctx, t, d.path)
	if err != nil {
		return err
	}
	if r.Created == 0 {
		mode, uid, gid = cmp.Or(mode, &r.Mode), cmp.Or(uid, &r.UID), cmp.Or(gid, &r.GID)
	}
	return d.store.SetAttr(synth.ByPath(ctx), t, d.path, mode, uid, gid, mtime)
}

// changes is Store.Changes under the table's present mode. The call may wait for longer than a chmod takes, so what it
// gives counts only if the mode is still the same afterwards.
func changes(ctx context.Context, s Store, t client.Descriptor, w *client.KVWatch) ([]client.KVPair, error) {
	t, err := forCaller(ctx, s, t)
	if err != nil {
		return nil, err
	}
	next := *w
	found, err := s.Changes(ctx, t, &next)
	if err != nil {
		return nil, err
	}
	if now, err := forCaller(ctx, s, t); err != nil || now.Perm() != t.Perm() {
		return nil, err
	}
	*w = next
	return found, nil
}

// putByName is Store.Put for a descriptor that may write whichever row has the name now. A row other than the one
// that was opened is written only if the caller could open it. Each attempt names the row that was checked, so none can
// take its place in between.
func (v *value) putByName(ctx context.Context, p client.KVPut) (client.KVRow, error) {
	if who, _ := dc.PrincipalOf(ctx); who.UID == 0 || p.IfCreated != 0 {
		return v.store.Put(ctx, v.table, v.path, p)
	}
	for p.IfCreated = v.created; ; {
		r, err := v.store.Put(ctx, v.table, v.path, p)
		if !errors.Is(err, dc.Stale) {
			return r, err
		}
		now, statErr := v.store.Stat(ctx, v.table, v.path)
		if statErr != nil || now.Dir || now.Created == p.IfCreated {
			return r, cmp.Or(statErr, err)
		}
		if err := synth.CheckOpen(ctx, v.locks.name, now.Perm(), unix.O_WRONLY); err != nil {
			return r, err
		}
		p.IfCreated = now.Created
	}
}
