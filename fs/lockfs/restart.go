package lockfs

import (
	"cmp"
	"context"
	"encoding/json"

	"missingos/fs/locktable"
	"missingos/fs/synth"
	"missingos/fs/valuefile"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

// An open file outlives a planned restart, but no crash: a plain open knows neither what it has read nor which file of
// that name it was bound to.
var (
	_ synth.Suspender = (*handle)(nil)
	_ synth.Reopener  = (*dir)(nil)
	_ claimer         = (*client.Lock)(nil)
)

// A claimer is a Store whose leases outlive a planned restart.
type claimer interface {
	Claim(client.SavedLockLease) *client.LockLease
}

type savedHandle struct {
	LockPath []byte
	Created  dc.Revision
	Key      bool `json:",omitempty"`
	Attr     valuefile.SavedAttr
	Value    valuefile.Saved

	Keep   *client.SavedLockLease           `json:",omitempty"`
	Leases map[uint64]client.SavedLockLease `json:",omitempty"` // by the kernel's owner
	Last   locktable.Lock                   `json:",omitzero"`
	Dead   *synth.SavedError                `json:",omitempty"`
}

// Suspend implements synth.Suspender.
func (h *handle) Suspend(ctx context.Context) (json.RawMessage, error) {
	if _, ok := h.store.(claimer); !ok {
		return nil, dc.Errorf(dc.Unsupported, "", "", "this store cannot keep files open")
	}
	saved := savedHandle{
		LockPath: []byte(h.path), Created: h.created, Value: h.Handle.Save(ctx), Dead: synth.SaveError(h.usable()),
		Leases: map[uint64]client.SavedLockLease{}, Last: h.last, Key: h.key,
	}
	if f := cmp.Or(h.sight.found.Load(), h.sight.last.Load()); f != nil {
		saved.Attr = valuefile.SavedAttr{Perm: permOf(*f), Size: f.Size, ModTime: f.ModTime}
	}
	if h.keep != nil {
		saved.Keep = new(h.keep.Save())
	}
	for owner, x := range h.leases {
		saved.Leases[owner] = x.Save()
	}
	return handover.Marshal(saved)
}

// Reopen implements synth.Reopener. A file that was removed is stale, but its name stays locked.
func (d *dir) Reopen(ctx context.Context, name string, _ uint32) (synth.Node, synth.Handle, error) {
	f := &file{store: d.store, shared: d.shared, path: join(d.path, name)}
	saved, _, err := synth.Resumed[savedHandle](ctx)
	if err != nil || string(saved.LockPath) != f.path { // as of a control file
		return nil, nil, cmp.Or[error](err, dc.Errorf(dc.Stale, "", "", "its directory was removed"))
	}
	a := saved.Attr
	f.sight.last.Store(&client.LockFile{Mode: a.Mode, UID: a.UID, GID: a.GID, Size: a.Size, ModTime: a.ModTime})
	return f, f.resume(ctx, saved), nil
}

func (f *file) resume(ctx context.Context, saved savedHandle) *handle {
	if found := f.sight.found.Swap(nil); found != nil { // no Attr follows this look-up
		f.sight.last.Store(found)
	}
	h := newHandle(f.store, f.path)
	h.created, h.sight, h.last, h.dead = saved.Created, &f.sight, saved.Last, saved.Dead.Restore()
	h.key = saved.Key
	if saved.Keep != nil {
		h.keep = f.store.(claimer).Claim(*saved.Keep)
	}
	for owner, x := range saved.Leases {
		h.leases[owner] = f.store.(claimer).Claim(x)
	}
	h.Handle = f.shared.values.Resume(ctx, f.Key(), content{h}, saved.Value)
	return h
}
