package datafs

import (
	"context"
	"slices"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/fuseattr"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const trashName = "trash"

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

// A trashLink is .dc/trash of a directory further down in a tree: a symbolic link to that of the top.
type trashLink struct {
	key string
	fs  *FS
	dir file.Ino
}

func (l trashLink) Key() string { return l.key }

func (l trashLink) Attr(ctx context.Context) (synth.Attr, error) {
	up := 0
	stat := func(ino file.Ino) (file.Attr, error) { return l.fs.node.StatAbove(ctx, ino) }
	for a, err := range file.Climb(l.dir, stat) {
		switch up++; {
		case err != nil:
			return synth.Attr{}, err
		case a.Ino == l.dir && a.Trash != 0: // for the listing; lookups end at lookupTrash
			return synth.Attr{IsDir: true}, nil
		case a.Settings.Trash > 0:
			return synth.Attr{Mode: 0o777, Target: strings.Repeat("../", up) + file.TrashName}, nil
		}
		if a.Settings.Trash < 0 || a.IsTrash {
			break
		}
	}
	return synth.Attr{}, dc.Errorf(dc.NotFound, "lookup", file.TrashName, "")
}

// A controlDir is a .dc, which lists the trash only where there is one.
type controlDir struct {
	synth.Dir
	trash trashLink
}

func (d controlDir) List(ctx context.Context, after string, limit int) ([]synth.DirEntry, error) {
	page, err := d.Dir.List(ctx, after, limit+1)
	if i := slices.IndexFunc(page, func(e synth.DirEntry) bool { return e.Name == trashName }); i >= 0 {
		a, err := d.trash.Attr(ctx)
		if page[i].IsDir, page[i].IsLink = a.IsDir, !a.IsDir; err != nil {
			page = slices.Delete(page, i, i+1)
		}
	}
	return page[:min(len(page), limit)], err
}
