package trash

import (
	"context"
	"errors"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Discarding returns the ctx for removing a name of dir, or for replacing it by one of the directory source.
func (t *Trashes) Discarding(ctx context.Context, dir, source file.Ino) (context.Context, error) {
	d, depth, err := t.discardIn(ctx, dir)
	switch {
	case err != nil || d == (file.Discard{}):
		return ctx, err
	case depth > file.MaxTrashDepth:
		return ctx, errTooDeep
	case d.Trash != 0:
		d.Remover = t.remover(ctx).id
	}
	if d.Trash != 0 && source != dir {
		from, _, err := t.discardIn(ctx, source)
		d.Restoring = from.Final
		if err != nil {
			return ctx, err
		}
	}
	return file.WithDiscard(ctx, d), nil
}

// Replacing is Discarding for a rename, which may not remove anything.
func (t *Trashes) Replacing(ctx context.Context, in *fuse.RenameIn, newName string) (context.Context, error) {
	replaces := in.Flags&(unix.RENAME_EXCHANGE|unix.RENAME_NOREPLACE) == 0
	if !replaces && !t.seen.Load() {
		return ctx, nil
	}
	ctx, err := t.Discarding(ctx, file.Ino(in.Newdir), file.Ino(in.NodeId))
	if err != errTooDeep {
		return ctx, err
	}
	_, absent := t.node.Lookup(ctx, file.Ino(in.Newdir), newName)
	if !replaces || errors.Is(absent, dc.NotFound) {
		return ctx, nil
	}
	return ctx, err
}

// Unlink removes a name or an empty directory, into the trash if there is one.
func (t *Trashes) Unlink(ctx context.Context, dir file.Ino, name string, rmdir bool) (gone file.Ino, err error) {
	discarding, err := t.Discarding(ctx, dir, dir)
	if err != nil {
		return 0, err
	}
	var removed file.Attr
	if rmdir && t.seen.Load() {
		removed, _ = t.node.Lookup(ctx, dir, name) // Unlink reports what is wrong
	}
	gone, err = t.node.Unlink(discarding, dir, name, rmdir)
	if err == nil && removed.Trash != 0 {
		if err := t.reassemble(context.WithoutCancel(ctx), removed.Trash); err != nil {
			t.node.Log.Info("some files of a removed tree stay in its own trash", "inode", uint64(gone), "err", err)
		}
	}
	return gone, err
}

// RemoveTree removes a name of any kind, into the trash if there is one. top is what had the name, if it may be in a
// trash now.
func (t *Trashes) RemoveTree(
	ctx context.Context, dir file.Ino, name string,
) (gone file.Ino, top file.Attr, err error) {
	if ctx, err = t.Discarding(ctx, dir, dir); err != nil {
		return 0, top, err
	}
	if t.seen.Load() {
		top, _ = t.node.Lookup(ctx, dir, name) // RemoveTree reports what is wrong
	}
	gone, err = t.node.RemoveTree(ctx, dir, name)
	return gone, top, err
}

// reassemble follows `rm -rf` of a directory that has a trash. That is now in a trash further up, and its files
// in its own. They are moved back into it, so that one mv restores the tree. What is not reached in time stays safe.
func (t *Trashes) reassemble(ctx context.Context, ino file.Ino) error {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	trash, err := t.node.Stat(ctx, ino, 0)
	if err != nil || trash.Parent == 0 {
		return err
	}
	began := t.remover(ctx).began.UnixNano()
	for after := ""; ; {
		page, err := t.node.List(ctx, ino, after, service.DirPage)
		if err != nil || len(page) == 0 {
			return err
		}
		for _, e := range page {
			after = e.Name
			if _, dated := file.UndatedName(e.Name); dated || e.Attr.Ctime < began {
				continue
			}
			_, err := t.node.Rename(ctx, ino, e.Name, trash.Parent, e.Name, unix.RENAME_NOREPLACE)
			if ctx.Err() != nil {
				return err
			}
		}
	}
}
