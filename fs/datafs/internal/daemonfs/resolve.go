package daemonfs

import (
	"cmp"
	"context"
	"errors"
	"path"
	"slices"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/pathname"
)

// Stat follows symbolic links, as far as they stay in /dc/data.
func (f Files) Stat(ctx context.Context, name string) (file.Attr, error) {
	return f.walk(ctx, name, true)
}

// walk finds the inode that a path leads to.
func (f Files) walk(ctx context.Context, name string, follow bool) (file.Attr, error) {
	found, err := f.resolve(ctx, name, follow)
	switch {
	case err != nil:
		return file.Attr{}, err
	case len(found.attrs) == 0:
		return f.cfg.Node.Stat(ctx, file.Root, 0)
	}
	return found.attrs[len(found.attrs)-1], nil
}

// A realPath leads from the root to an inode without symbolic links.
type realPath struct {
	names []string
	attrs []file.Attr // of each name
}

// resolve follows a path name by name, as the kernel would if this filesystem were at /dc/data. For each name:
//
//  1. Above /dc/data, only the way back into it is known.
//  2. Below, the name is looked up with the caller's rights.
//  3. The names of a symbolic link's target come before those that are left.
func (f Files) resolve(ctx context.Context, name string, follow bool) (none realPath, _ error) {
	mount := pathname.Names(service.UsualPath)
	at, rest := slices.Clone(mount), pathname.Names(name) // the names from / on, and those that are left
	var below []file.Attr                                 // of the names in at after mount
	outside := dc.Errorf(dc.Invalid, "lookup", name, "a symbolic link leads out of /dc/data, or links form a loop")
	for links := 0; len(rest) > 0; {
		next, dir := rest[0], file.Attr{Ino: file.Root, Mode: file.Dir}
		rest = rest[1:]
		if len(below) > 0 {
			dir = below[len(below)-1]
		}
		switch {
		case next == ".." && !dir.IsDir():
			return none, dc.Errorf(dc.NotDir, "lookup", name, "")
		case next == "..":
			at, below = at[:max(len(at)-1, 0)], below[:max(len(below)-1, 0)]
			continue
		case len(at) < len(mount) && next != mount[len(at)]:
			return none, outside
		case len(at) < len(mount):
			at = append(at, next)
			continue
		}
		a, err := f.lookup(ctx, dir.Ino, at, next)
		if f.rootsOnly && (err == nil || errors.Is(err, dc.NotFound)) {
			err = cmp.Or(f.checkRootsName(ctx, dir.Ino, a, err == nil), err)
		}
		if err != nil {
			return none, err
		}
		if a.Mode&file.TypeMask != file.Symlink || len(rest) == 0 && !follow {
			at, below = append(at, next), append(below, a)
			continue
		}
		target, err := f.cfg.Node.Readlink(ctx, a.Ino)
		if err != nil {
			return none, err
		}
		links++
		if links > maxLinks {
			return none, outside
		}
		rest = append(pathname.Names(string(target)), rest...)
		if path.IsAbs(string(target)) {
			at, below = nil, nil
		}
	}
	if len(at) < len(mount) {
		return none, outside
	}
	return realPath{at[len(mount):], below}, nil
}

// lookup finds a name in dir, whose path has the names at.
func (f Files) lookup(ctx context.Context, dir file.Ino, at []string, name string) (a file.Attr, err error) {
	if err := f.checkMode(ctx, dir, fuse.X_OK); err != nil {
		return a, err
	}
	a, err = f.cfg.Node.Lookup(ctx, dir, name)
	if errors.Is(err, dc.NotFound) {
		err = dc.Errorf(dc.NotFound, "", "", "there is no /%s/%s", strings.Join(at, "/"), name)
	}
	return a, err
}

// checkMode stands in for the kernel, whose check the service assumes when it answers from its cache. It asks the
// leader unless the mode plainly grants the access.
func (f Files) checkMode(ctx context.Context, ino file.Ino, access uint32) error {
	who, _ := dc.PrincipalOf(ctx)
	if who.UID == 0 {
		return nil
	}
	a, err := f.cfg.Node.Stat(ctx, ino, 0)
	switch {
	case err != nil:
	case access == fuse.X_OK && !a.IsDir(): // the lookup that follows reports ENOTDIR
	case a.ACL || !who.May(dc.Perm{UID: a.UID, GID: a.GID, Mode: a.Mode}, dc.Right(access)):
		_, err = f.cfg.Node.Stat(ctx, ino, access)
	}
	return err
}
