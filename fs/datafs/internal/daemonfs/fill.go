package daemonfs

import (
	"context"
	"errors"
	"io/fs"
	"path"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// FillDir copies what a directory lacks of a tree into it, for a user, and returns when that is durable. ctx's
// principal must be the daemon. It replaces nothing and follows no symbolic link, so the user may get the directory
// meanwhile.
//
// A file gets its name when it is complete, and a subdirectory is root's until then. So a call finishes what an
// interrupted one has begun, and several may run at once.
func (f Files) FillDir(ctx context.Context, dir file.Ino, from fs.FS, uid, gid uint32) error {
	return filler{f, from, uid, gid}.fill(ctx, dir, ".")
}

type filler struct {
	Files
	from     fs.FS
	uid, gid uint32
}

const unfilledDir = file.Dir | 0o700

func (f filler) fill(ctx context.Context, dir file.Ino, at string) error {
	entries, err := fs.ReadDir(f.from, at)
	if err != nil {
		return unlessUnreadable(err)
	}
	for _, e := range entries {
		info, err := e.Info()
		switch name := path.Join(at, e.Name()); {
		case err != nil:
		case e.IsDir():
			err = f.copyDir(ctx, dir, name, uint32(info.Mode().Perm()))
		case e.Type().IsRegular():
			err = f.copyFile(ctx, dir, name, uint32(info.Mode().Perm()))
		case e.Type() == fs.ModeSymlink:
			err = f.copyLink(ctx, dir, name)
		}
		if err = unlessUnreadable(err); err != nil {
			return err
		}
	}
	return f.cfg.Core.SyncDeferred(ctx, dir)
}

// unlessUnreadable passes over a source that is missing, or that a daemon which is not root may not read.
func unlessUnreadable(err error) error {
	if source, ok := errors.AsType[*fs.PathError](err); ok &&
		(errors.Is(source, fs.ErrNotExist) || errors.Is(source, fs.ErrPermission)) {
		return nil
	}
	return err
}

func (f filler) copyDir(ctx context.Context, dir file.Ino, name string, mode uint32) error {
	a, err := f.makeOrFind(ctx, file.Make{Dir: dir, Name: path.Base(name), Mode: unfilledDir})
	if err != nil || a.UID != 0 || a.Mode != unfilledDir {
		return err
	}
	if err := f.fill(ctx, a.Ino, name); err != nil {
		return err
	}
	return f.give(ctx, a.Ino, &mode)
}

func (f filler) copyLink(ctx context.Context, dir file.Ino, name string) error {
	target, err := fs.ReadLink(f.from, name)
	if err != nil {
		return err
	}
	link := file.Make{Dir: dir, Name: path.Base(name), Mode: file.Symlink | 0o777, Target: []byte(target)}
	a, err := f.makeOrFind(ctx, link)
	if err != nil || a.UID != 0 || a.Mode != link.Mode {
		return err
	}
	if found, err := f.cfg.Node.Readlink(ctx, a.Ino); err != nil || string(found) != target {
		return err
	}
	return f.give(ctx, a.Ino, nil)
}

func (f filler) makeOrFind(ctx context.Context, m file.Make) (file.Attr, error) {
	m.Exclusive = true
	a, _, err := f.cfg.Node.Make(ctx, m)
	if errors.Is(err, dc.Exists) {
		return f.cfg.Node.Lookup(ctx, m.Dir, m.Name)
	}
	return a, err
}

func (f filler) copyFile(ctx context.Context, dir file.Ino, name string, mode uint32) error {
	names := f.cfg.Node
	if _, err := names.Lookup(ctx, dir, path.Base(name)); !errors.Is(err, dc.NotFound) {
		return err
	}
	source, err := f.from.Open(name)
	if err != nil {
		return err
	}
	defer source.Close()
	nameless := file.Make{Dir: dir, Mode: file.Regular | mode, Nameless: true, Linkable: true, Open: true}
	a, _, err := names.Make(ctx, nameless)
	if err != nil {
		return err
	}
	defer names.Closed(a.Ino)
	fill := func(c *file.Content) error { return f.cfg.Core.Fill(ctx, c, source) }
	if err := f.change(ctx, a.Ino, fill); err != nil {
		return err
	}
	if err := f.give(ctx, a.Ino, nil); err != nil {
		return err
	}
	_, err = names.Link(ctx, a.Ino, dir, path.Base(name))
	if errors.Is(err, dc.Exists) {
		return nil
	}
	return err
}

func (f filler) give(ctx context.Context, ino file.Ino, mode *uint32) error {
	_, err := f.cfg.Node.SetAttr(ctx, ino, file.SetAttr{UID: &f.uid, GID: &f.gid, Mode: mode})
	return err
}
