package kvfs

import (
	"cmp"
	"context"
	"encoding/json"
	"time"

	"missingos/fs/synth"
	"missingos/fs/valuefile"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

// An open row outlives a planned restart, but no crash: a plain open knows neither what it has read nor which row of
// that name it was bound to.
var (
	_ synth.Suspender = (*handle)(nil)
	_ synth.Reopener  = (*dir)(nil)
)

const treeName = "kv" // in the handover.State

// A Tree is /dc/kv with what its open rows share, which outlives a planned restart.
type Tree struct {
	root    *root
	settled <-chan struct{}
}

type savedTree struct {
	Locks    savedLocks
	Backups  []savedBackup  `json:",omitempty"`
	Removers []savedRemover `json:",omitempty"`
}

type savedBackup struct {
	Table         uint64
	Original, Key []byte
	UID, Process  uint32
	Age           time.Duration
	Refused       bool `json:",omitempty"`
}

type savedRemover struct {
	Table, ID uint64
	Process   uint32
	Idle      time.Duration
}

// NewTree is [NewWithLocks] for a daemon that may follow another. locks must have resumed its session.
func NewTree(s Store, locks *client.Lock, inherited *handover.State) *Tree {
	open := &openRows{locks: rowLocks{store: locks}}
	saved, _ := handover.Take[savedTree](inherited, treeName)
	open.locks.restore(saved.Locks, locks)
	open.backups.byName, open.removers.all = map[rowID]*backup{}, map[removerKey]remover{}
	for _, b := range saved.Backups {
		open.backups.byName[rowID{b.Table, string(b.Original)}] = &backup{
			key: string(b.Key), uid: b.UID, process: b.Process, made: time.Now().Add(-b.Age), refused: b.Refused,
		}
	}
	for _, r := range saved.Removers {
		open.removers.all[removerKey{r.Table, r.Process}] = remover{r.ID, time.Now().Add(-r.Idle)}
	}
	return &Tree{&root{store: s, open: open}, inherited.Settled()}
}

// Root returns the top directory.
func (t *Tree) Root() synth.Dir { return t.root }

// Run waits until all open files have been resumed, and releases the locks of those that are gone.
func (t *Tree) Run(ctx context.Context) {
	select {
	case <-t.settled:
		t.root.open.locks.releaseUnclaimed(ctx)
	case <-ctx.Done():
	}
}

// Suspend follows that of the open files and precedes that of the lock session. Without next it does nothing.
func (t *Tree) Suspend(next *handover.State) error {
	if next == nil {
		return nil
	}
	open := t.root.open
	saved := savedTree{Locks: open.locks.save()}
	open.backups.mu.Lock()
	for id, b := range open.backups.byName {
		saved.Backups = append(saved.Backups,
			savedBackup{id.table, []byte(id.key), []byte(b.key), b.uid, b.process, time.Since(b.made), b.refused})
	}
	open.backups.mu.Unlock()
	open.removers.mu.Lock()
	for key, r := range open.removers.all {
		saved.Removers = append(saved.Removers, savedRemover{key.table, r.id, key.process, time.Since(r.used)})
	}
	open.removers.mu.Unlock()
	return handover.Put(next, treeName, saved)
}

type savedHandle struct {
	RowKey                    []byte
	Attr                      valuefile.SavedAttr
	Value                     valuefile.Saved
	Opened, Created, Revision dc.Revision

	Bound, Temporary, Reserving bool `json:",omitempty"`

	Locks   uint64            `json:",omitempty"` // the id of its lockHandle, if that holds any
	Guarded bool              `json:",omitempty"` // it has written under the row's present exclusive lease
	Dead    *synth.SavedError `json:",omitempty"`
}

// Suspend implements synth.Suspender. The locks themselves are saved by [Tree.Suspend].
func (h *handle) Suspend(ctx context.Context) (json.RawMessage, error) {
	content, v := h.Handle.Save(ctx), h.value
	saved := savedHandle{
		RowKey: []byte(v.path), Value: content, Opened: v.opened, Created: v.created, Revision: v.revision,
		Bound: v.bound, Temporary: v.temporary, Reserving: v.reserving,
		Guarded: v.lease != nil && v.lease == h.exclusiveLease(), Dead: synth.SaveError(h.lost()),
	}
	if r := cmp.Or(v.sight.found.Load(), v.sight.last.Load()); r != nil {
		saved.Attr = valuefile.SavedAttr{Perm: r.Perm(), Size: r.Size, ModTime: r.ModTime}
	}
	saved.Locks = h.suspend()
	return handover.Marshal(saved)
}

// Reopen implements synth.Reopener. A row that was removed is stale, but its name stays locked.
func (d *dir) Reopen(ctx context.Context, _ string, _ uint32) (synth.Node, synth.Handle, error) {
	saved, _, err := synth.Resumed[savedHandle](ctx)
	if err != nil || len(saved.RowKey) == 0 { // as of a control file
		return nil, nil, cmp.Or[error](err, dc.Errorf(dc.Stale, "", "", "the file was removed"))
	}
	f, a := &row{store: d.store, open: d.open, table: d.table, path: string(saved.RowKey)}, saved.Attr
	f.sight.last.Store(&client.KVRow{
		Created: saved.Opened, Mode: a.Mode, UID: a.UID, GID: a.GID, Size: a.Size, ModTime: a.ModTime,
	})
	return f, f.resume(ctx, saved), nil
}

func (f *row) resume(ctx context.Context, saved savedHandle) *handle {
	if found := f.sight.found.Swap(nil); found != nil { // no Attr follows this look-up
		f.sight.last.Store(found)
	}
	h := f.newHandle(0)
	if saved.Locks != 0 {
		h.lockHandle = h.lockHandle.claim(saved.Locks)
	}
	if err := saved.Dead.Restore(); err != nil {
		h.lockHandle.die(err)
	}
	*h.value = value{
		row: f, locks: h.lockHandle, opened: saved.Opened, created: saved.Created, revision: saved.Revision,
		bound: saved.Bound, temporary: saved.Temporary, reserving: saved.Reserving,
	}
	if saved.Guarded {
		h.value.lease = h.exclusiveLease()
	}
	h.Handle = f.open.values.Resume(ctx, f.Key(), h.value, saved.Value)
	return h
}

// Release also gives back the locks of a handle whose resumption is undone.
func (h *handle) Release() {
	h.Handle.Release()
	h.unclaim()
}
