package control

import (
	"context"
	"slices"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A trashLink is .dc/trash of a directory further down in a tree: a symbolic link to that of the top.
type trashLink struct {
	key   string
	files *Files
	dir   file.Ino
}

func (l trashLink) Key() string { return l.key }

func (l trashLink) Attr(ctx context.Context) (synth.Attr, error) {
	up := 0
	stat := func(ino file.Ino) (file.Attr, error) { return l.files.cfg.Node.StatAbove(ctx, ino) }
	for a, err := range file.Climb(l.dir, stat) {
		up++
		switch {
		case err != nil:
			return synth.Attr{}, err
		case a.Ino == l.dir && a.Trash != 0: // for the listing; its lookups do not come here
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
	if i := slices.IndexFunc(page, func(e synth.DirEntry) bool { return e.Name == TrashName }); i >= 0 {
		a, err := d.trash.Attr(ctx)
		page[i].IsDir, page[i].IsLink = a.IsDir, !a.IsDir
		if err != nil {
			page = slices.Delete(page, i, i+1)
		}
	}
	return page[:min(len(page), limit)], err
}
