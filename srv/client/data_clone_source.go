package client

import (
	"context"
	"errors"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A sourceStep is a file on the path of a clone's source. A step without an inode is a .dc or its snapshots.
type sourceStep struct {
	name     string
	attr     file.Attr
	snapshot file.SnapshotID
}

// findSource follows the path of a clone's source name by name, as the kernel would. The kernel does not see it, so it
// checks search permission itself. A slash after a name requires a directory.
func (d *Data) findSource(ctx context.Context, base file.Ino, source string) (file.Attr, file.SnapshotID, error) {
	start, err := d.Stat(ctx, base, 0)
	if err != nil {
		return start, 0, err
	}
	way, dir := []sourceStep{{attr: start}}, base
	for name := range strings.SplitSeq(source, "/") {
		if at := way[len(way)-1]; at.attr.Ino != 0 && at.snapshot == 0 {
			dir = at.attr.Ino
		}
		if way, err = d.followName(ctx, way, name); err != nil {
			return file.Attr{}, 0, d.unlessHidden(ctx, dir, err)
		}
	}
	end := way[len(way)-1]
	if end.attr.Ino == 0 {
		return file.Attr{}, 0, errNotCloneable
	}
	return end.attr, end.snapshot, nil
}

var errNotCloneable = dc.Errorf(dc.Invalid, "", "", "of .dc, only .dc/snapshots/NAME and below can be cloned")

// followName returns the way after one more name.
func (d *Data) followName(ctx context.Context, way []sourceStep, name string) (_ []sourceStep, err error) {
	at := way[len(way)-1]
	if at.attr.Ino != 0 {
		if err = checkPassable(at.attr); err == nil && at.snapshot == 0 && name != "" {
			_, err = d.Stat(ctx, at.attr.Ino, uint32(file.MayExec))
		}
	}
	next := sourceStep{name: name, snapshot: at.snapshot}
	switch {
	case err != nil, name == "", name == ".":
		return way, err
	case name == ".." && len(way) > 1:
		return way[:len(way)-1], nil
	case name == ".." && (at.attr.Ino == file.Root || at.attr.Parent == 0):
		err = dc.Errorf(dc.CrossDevice, "", "", "the source is outside /dc/data")
	case name == "..":
		way = nil
		next.attr, err = d.Stat(ctx, at.attr.Parent, 0)
	case at.snapshot != 0:
		next.attr, err = d.InSnapshot(at.snapshot).Lookup(ctx, at.attr.Ino, name)
	case at.attr.Ino != 0 && name == ".dc", at.name == ".dc" && name == "snapshots":
	case at.attr.Ino != 0:
		next.attr, err = d.Lookup(ctx, at.attr.Ino, name)
	case at.name == "snapshots":
		next, err = d.enterSnapshot(ctx, way[len(way)-3].attr.Ino, name)
	default:
		err = errNotCloneable
	}
	return append(way, next), err
}

func (d *Data) enterSnapshot(ctx context.Context, dir file.Ino, name string) (sourceStep, error) {
	s, err := d.FindSnapshot(ctx, dir, name)
	if err != nil {
		return sourceStep{}, err
	}
	top, err := d.InSnapshot(s.ID).Stat(ctx, dir)
	return sourceStep{name, top, s.ID}, err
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
