package datafs

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/errgroup"

	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/pathname"
)

// Files is the filesystem for the daemon itself, which must not use its own mount. Paths are below the root; calls are made as ctx's principal.
type Files struct {
	fs        *FS
	rootsOnly bool // resolve fails with errNotRoots at a name that a user other than root can replace
}

// Files gives it.
func (f *FS) Files() Files { return Files{fs: f} }

const (
	maxLinks     = 40
	holdersFiles = 8 // of a directory that are asked where they lie
	removals     = 16
	trimStep     = 4 * dc.MiB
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
		return f.fs.cfg.Service.Stat(ctx, file.Root, 0)
	}
	return found.attrs[len(found.attrs)-1], nil
}

// A realPath leads from the root to an inode without symbolic links.
type realPath struct {
	names []string
	attrs []file.Attr // of each name
}

// resolve follows a path name by name, as the kernel would if this filesystem were at /dc/data.
func (f Files) resolve(ctx context.Context, name string, follow bool) (none realPath, _ error) {
	mount := pathname.Names(service.UsualPath)
	at, rest := slices.Clone(mount), pathname.Names(name) // the names from / on, and those that are left
	var below []file.Attr                                 // of the names in at after mount
	outside := dc.Errorf(dc.Invalid, "lookup", name, "a symbolic link leads out of /dc/data, or links form a loop")
	for links := 0; len(rest) > 0; {
		next, dir := rest[0], file.Attr{Ino: file.Root, Mode: file.Dir}
		if rest = rest[1:]; len(below) > 0 {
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
		target, err := f.fs.cfg.Service.Readlink(ctx, a.Ino)
		if err != nil {
			return none, err
		}
		if links++; links > maxLinks {
			return none, outside
		}
		if rest = append(pathname.Names(string(target)), rest...); path.IsAbs(string(target)) {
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
	if a, err = f.fs.cfg.Service.Lookup(ctx, dir, name); errors.Is(err, dc.NotFound) {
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
	a, err := f.fs.cfg.Service.Stat(ctx, ino, 0)
	switch {
	case err != nil:
	case access == fuse.X_OK && !a.IsDir(): // the lookup that follows reports ENOTDIR
	case a.ACL || !who.May(dc.Perm{UID: a.UID, GID: a.GID, Mode: a.Mode}, dc.Right(access)):
		_, err = f.fs.cfg.Service.Stat(ctx, ino, access)
	}
	return err
}

// ensure makes a name, and the directories above it, for their owner alone, unless it is there.
func (f Files) ensure(ctx context.Context, name string, mode uint32) (file.Attr, error) {
	a, err := f.Stat(ctx, name)
	if !errors.Is(err, dc.NotFound) {
		return a, err
	}
	if a, err = f.ensure(ctx, pathname.Dir(name), file.Dir|0o700); err != nil {
		return a, err
	}
	if a, _, err = f.fs.cfg.Service.Make(ctx, file.Make{Dir: a.Ino, Name: path.Base(name), Mode: mode, Exclusive: true}); errors.Is(err, dc.Exists) {
		return f.Stat(ctx, name)
	}
	return a, err
}

// use runs fn on an open file.
func (f Files) use(ctx context.Context, ino file.Ino, access uint32, fn func(*handle) error) error {
	if err := f.fs.rights.Permit(ctx, file.Access{Ino: ino, Want: file.Rights(access)}); err != nil {
		return err
	}
	if err := f.checkMode(ctx, ino, access); err != nil {
		return err
	}
	c, err := f.fs.cfg.Service.Open(ctx, ino, access)
	if err != nil {
		return err
	}
	defer f.fs.cfg.Service.Closed(ino)
	n := f.fs.acquire(&c)
	defer f.fs.release(n)
	return fn(&handle{inode: n, losses: n.lossesSoFar()})
}

// ReadAt is short only at the end of the file.
func (f Files) ReadAt(ctx context.Context, name string, p []byte, off int64) (int, error) {
	a, err := f.readable(ctx, name, true)
	if err != nil {
		return 0, err
	}
	return f.readAt(ctx, a.Ino, p, off)
}

// readable finds a name that its mode and the policy let the caller read.
func (f Files) readable(ctx context.Context, name string, follow bool) (file.Attr, error) {
	a, err := f.walk(ctx, name, follow)
	if err == nil {
		err = f.checkMode(ctx, a.Ino, fuse.R_OK)
	}
	if err == nil {
		err = f.fs.rights.Permit(ctx, file.Access{Ino: a.Ino, Want: file.MayRead})
	}
	return a, err
}

// readAt reads what is published: appends that wait on this node may yet end up behind another node's.
func (f Files) readAt(ctx context.Context, ino file.Ino, p []byte, off int64) (int, error) {
	c, err := f.fs.cfg.Service.Open(ctx, ino, fuse.R_OK)
	if err != nil {
		return 0, err
	}
	defer f.fs.cfg.Service.Closed(ino)
	return (&inode{fs: f.fs, ino: ino, last: c.Attr, content: &c}).read(ctx, off, p)
}

// WriteAt writes to a file, which is made if need be, and returns when that is durable.
func (f Files) WriteAt(ctx context.Context, name string, p []byte, off int64) error {
	return f.write(ctx, name, p, off, false, func(n *inode) error { return n.sync(ctx) })
}

// Append publishes p at the end of a file, which is made if need be. Now and then it makes a hole of all but the last keep bytes.
func (f Files) Append(ctx context.Context, name string, p []byte, keep int64) error {
	return f.write(ctx, name, p, 0, true, func(n *inode) error {
		if err := n.flush(ctx); err != nil {
			return err
		}
		n.mu.Lock()
		a := n.last
		n.mu.Unlock()
		if a.Allocated < keep+trimStep {
			return nil
		}
		return n.punchHole(ctx, 0, a.Size-keep, false)
	})
}

func (f Files) write(ctx context.Context, name string, p []byte, off int64, appending bool, then func(*inode) error) error {
	a, err := f.ensure(ctx, name, file.Regular|0o600)
	if err != nil {
		return err
	}
	who, _ := dc.PrincipalOf(ctx)
	return f.use(ctx, a.Ino, fuse.W_OK, func(h *handle) error {
		h.inode.pages.Share()
		h.inode.collectStores(ctx, nil)
		if err := h.inode.write(ctx, who, h, appending, off, p); err != nil {
			return err
		}
		defer h.inode.afterChange(ctx, nil)
		return h.told(ctx, then(h.inode))
	})
}

// Remove removes a file, or a directory of files, if it is there.
func (f Files) Remove(ctx context.Context, name string) error {
	names := f.fs.cfg.Service
	a, err := f.walk(ctx, name, false)
	if errors.Is(err, dc.NotFound) {
		return nil
	}
	for more := a.IsDir(); more && err == nil; {
		var entries []file.Entry
		var group errgroup.Group
		group.SetLimit(removals)
		entries, err = names.List(ctx, a.Ino, "", service.DirPage)
		for _, e := range entries {
			group.Go(func() error { _, err := names.Unlink(ctx, a.Ino, e.Name, false); return err })
		}
		more, err = len(entries) == service.DirPage, cmp.Or(err, group.Wait())
	}
	if err != nil {
		return err
	}
	dir, err := f.Stat(ctx, pathname.Dir(name))
	if err == nil {
		_, err = names.Unlink(ctx, dir.Ino, path.Base(name), a.IsDir())
	}
	return err
}

// RemoveEmpty removes a directory. It returns dc.NotEmpty if that has an entry.
func (f Files) RemoveEmpty(ctx context.Context, name string) error {
	dir, err := f.Stat(ctx, pathname.Dir(name))
	if err == nil {
		_, err = f.fs.cfg.Service.Unlink(ctx, dir.Ino, path.Base(name), true)
	}
	return err
}

// RemoveTree does what the line remove-tree of a directory's ctl does.
func (f Files) RemoveTree(ctx context.Context, name string) error {
	dir, err := f.Stat(ctx, pathname.Dir(name))
	if err != nil {
		return err
	}
	gone, err := f.fs.cfg.Service.RemoveTree(ctx, dir.Ino, path.Base(name))
	f.fs.lostName(gone)
	return err
}

// Holders gives the nodes that hold the beginning of a file, or of the first files of a directory, those with most of it first.
func (f Files) Holders(ctx context.Context, name string) ([]dc.NodeID, error) {
	a, err := f.Stat(ctx, name)
	entries := []file.Entry{{Attr: a}}
	if err == nil && a.IsDir() {
		entries, err = f.fs.cfg.Service.List(ctx, a.Ino, "", holdersFiles)
	}
	held := map[dc.NodeID]int64{}
	for _, e := range entries {
		if err != nil || e.Attr.Mode&file.TypeMask != file.Regular {
			continue
		}
		c, _ := f.fs.cfg.Service.Content(ctx, e.Attr.Ino, 0) // it is a hint
		for _, extent := range c.Extents {
			for _, n := range file.WithoutBackup(extent.Nodes) {
				if h := file.HolderOf(n); h.Code == 0 {
					held[n] += extent.Len
				} else if h.Index < h.Code.Data() {
					held[h.Node] += extent.Len / int64(h.Code.Data())
				}
			}
		}
	}
	return slices.SortedFunc(maps.Keys(held), func(a, b dc.NodeID) int { return cmp.Or(cmp.Compare(held[b], held[a]), cmp.Compare(a, b)) }), err
}
