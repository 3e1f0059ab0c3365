package datafs

import (
	"context"
	"errors"
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A new name tells others that a file is complete, and a shell does not look at close. So a file gets none while its
// fsync would report lost writes (docs/design/losses.md#new-names).

// CheckComplete fails as a rename would for lost writes to the file of a name in the directory id, or to one below
// it. Without a name it fails as a link of the file id would. It is for a new name outside /dc/data.
func (f *FS) CheckComplete(cancel <-chan struct{}, h *fuse.InHeader, id uint64, name string) fuse.Status {
	ctx, stop, err := f.beginChange(cancel, h)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	ino := file.Ino(id)
	if name == "" {
		return f.req.Status(ctx, f.publishForName(ctx, "link", ino.String(), ino))
	}
	return f.req.Status(ctx, f.publishForRename(ctx, ino, name))
}

// publishForRename publishes what was written to the file of a name. It fails if that file has lost writes, or one
// below that directory has.
func (f *FS) publishForRename(ctx context.Context, dir file.Ino, name string) error {
	if f.dirtyBytes.Load() == 0 && !f.losses.Any() { // a loss is recorded before its buffer is emptied
		return nil
	}
	a, err := f.cfg.Service.Lookup(ctx, dir, name)
	if err != nil {
		return err
	}
	if a.IsDir() {
		return f.checkLossesBelow(ctx, a.Ino, name)
	}
	return f.publishForName(ctx, "rename", name, a.Ino)
}

// publishForName publishes what was written to a file, and fails if it has lost writes.
func (f *FS) publishForName(ctx context.Context, op, name string, ino file.Ino) error {
	if n := f.open(ino); n != nil && n.dirtySince(0) {
		if err := n.flush(ctx); err != nil {
			return err
		}
	}
	return f.checkLosses(ctx, op, name, ino)
}

func (f *FS) checkLosses(ctx context.Context, op, name string, ino file.Ino) error {
	if !f.losses.Has(ino) {
		return nil
	}
	who, _ := dc.PrincipalOf(ctx)
	cause := f.losses.RefuseName(ino, f.taskOf(who.PID).ID(), f.fence, who.PID)
	if cause == nil {
		return nil
	}
	return dc.Errorf(dc.Internal, op, name, "earlier writes to inode %d on this node were lost (%v); write that file "+
		"again, or check it and run sync on it to accept the loss", uint64(ino), cause)
}

// checkLossesBelow climbs from each file that has lost writes, since there are usually far fewer than a tree has names.
func (f *FS) checkLossesBelow(ctx context.Context, dir file.Ino, name string) error {
	parents := f.node.NewAncestry()
	for _, ino := range f.losses.Inodes() {
		path, err := parents.Path(ctx, ino)
		if err == nil && slices.Contains(path, dir) {
			err = f.checkLosses(ctx, "rename", name, ino)
		}
		if err != nil && !errors.Is(err, dc.Denied) { // on a worker, a file that the caller cannot reach
			return err
		}
	}
	return nil
}
