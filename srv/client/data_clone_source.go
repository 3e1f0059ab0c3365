package client

import (
	"context"
	"errors"
	"path"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// findSource follows the path of a clone's source. The kernel does not see it, so it checks search permission itself.
func (d *Data) findSource(ctx context.Context, base file.Ino, source string) (file.Attr, file.SnapshotID, error) {
	at, err := d.Stat(ctx, base, 0)
	for names := strings.Split(path.Clean(source), "/"); err == nil && len(names) > 0; names = names[1:] {
		dir, name, snapshot := at, names[0], file.SnapshotID(0)
		if err = checkPassable(dir); err == nil {
			_, err = d.Stat(ctx, dir.Ino, uint32(file.MayExec))
		}
		switch {
		case err != nil, name == ".":
		case name == ".." && (dir.Ino == file.Root || dir.Parent == 0):
			err = dc.Errorf(dc.CrossDevice, "", "", "the source is outside /dc/data")
		case name == "..":
			at, err = d.Stat(ctx, dir.Parent, 0)
		case name == ".dc":
			at, snapshot, err = d.findInSnapshot(ctx, dir.Ino, names[1:])
		default:
			at, err = d.Lookup(ctx, dir.Ino, name)
		}
		if err != nil || snapshot != 0 {
			return at, snapshot, d.unlessHidden(ctx, dir.Ino, err)
		}
	}
	return at, 0, err
}

// findInSnapshot follows the names after a directory's .dc.
func (d *Data) findInSnapshot(ctx context.Context, dir file.Ino, names []string) (file.Attr, file.SnapshotID, error) {
	if len(names) < 2 || names[0] != "snapshots" {
		return file.Attr{}, 0, dc.Errorf(dc.Invalid, "", "", "of .dc, only .dc/snapshots/NAME and below can be cloned")
	}
	s, err := d.FindSnapshot(ctx, dir, names[1])
	if err != nil {
		return file.Attr{}, 0, err
	}
	files := d.InSnapshot(s.ID)
	at, err := files.Stat(ctx, dir)
	for names = names[2:]; err == nil && len(names) > 0; names = names[1:] {
		if err = checkPassable(at); err == nil {
			at, err = files.Lookup(ctx, at.Ino, names[0])
		}
	}
	return at, s.ID, err
}

func checkPassable(a file.Attr) error {
	switch {
	case a.Mode&file.TypeMask == file.Symlink:
		return dc.Errorf(dc.NotDir, "", "", "the path leads through a symbolic link; give what realpath prints for it")
	case !a.IsDir():
		return dc.Errorf(dc.NotDir, "", "", "")
	}
	return nil
}

// unlessHidden keeps a caller who is limited to some paths from learning by an errno which names exist elsewhere.
func (d *Data) unlessHidden(ctx context.Context, dir file.Ino, err error) error {
	if p, _ := dc.PrincipalOf(ctx); err == nil || p.Via == nil || !p.Via.Narrowed {
		return err
	}
	_, refusal := d.Permit(ctx, file.Access{Ino: dir, Name: ".", Want: file.MayRead})
	if errors.Is(refusal, dc.Denied) {
		return dc.Errorf(dc.Denied, "", "", "the source is not among the paths that the caller may read")
	}
	return err
}
