package datafs

import (
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/control"
	"missingos/fs/datafs/internal/fuseattr"
	"missingos/fs/synth"
	"missingos/srv/dc/file"
)

// Control is the hidden .dc of a directory. Hand it to fs.Mount as Config.DataControl.
func (f *FS) Control(node uint64) synth.Dir {
	return f.controls.Files(controlCore{f}).Dir(file.Ino(node))
}

// LookupControl answers a lookup in the synthetic directory with a key, if that is a .dc and the name leads back here.
func (f *FS) LookupControl(
	cancel <-chan struct{}, h *fuse.InHeader, key, name string, out *fuse.EntryOut,
) (_ fuse.Status, answered bool) {
	dir, ok := control.DirOf(key)
	switch {
	case ok && name == control.TrashName:
		return f.lookupTrash(cancel, h, dir, out)
	case ok && name == control.SnapshotsName:
		return f.snapshots.LookupTop(cancel, h, dir, out), true
	}
	return fuse.OK, false
}

// lookupTrash answers the lookup of .dc/trash in a directory that has a trash, which is an ordinary directory.
func (f *FS) lookupTrash(
	cancel <-chan struct{}, h *fuse.InHeader, dir file.Ino, out *fuse.EntryOut,
) (_ fuse.Status, answered bool) {
	ctx, stop, err := f.req.Begin(cancel, h)
	defer stop()
	if err == nil {
		err = f.rights.PermitSearch(ctx, dir)
	}
	var a file.Attr
	if err == nil {
		a, err = f.cfg.Service.Stat(ctx, dir, 0)
	}
	if err != nil || a.Trash == 0 {
		return f.req.Status(ctx, err), err != nil
	}
	f.trash.Note(a)
	if a, err = f.cfg.Service.Stat(ctx, a.Trash, 0); err == nil {
		fuseattr.FillEntry(f.door.Guest(), out, a)
	}
	return f.req.Status(ctx, err), true
}

// controlCore is the control.Core of a connection.
type controlCore struct{ fs *FS }

func (c controlCore) KeepOrder(ctx context.Context) error { return c.fs.keepOrder(ctx, nil) }

func (c controlCore) PublishAll(ctx context.Context) error { return c.fs.publishDirty(ctx) }

func (c controlCore) SyncDeferred(ctx context.Context, ino file.Ino) error {
	return c.fs.syncDeferred(ctx, ino)
}

func (c controlCore) RemoveTree(ctx context.Context, dir file.Ino, name string) error {
	return c.fs.unlinkTree(ctx, dir, name)
}

func (c controlCore) LostName(gone file.Ino) { c.fs.lostName(gone) }
