package daemonfs

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"path"
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/errgroup"

	"missingos/fs/datafs/internal/blocks"
	"missingos/fs/datafs/internal/holders"
	"missingos/fs/datafs/internal/images"
	"missingos/fs/datafs/internal/permit"
	"missingos/fs/datafs/internal/quota"
	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/pathname"
)

// Core reads and writes files through the node's own buffers and caches. Each c is the answer to an open, which lasts
// for the call.
type Core interface {
	// Read reads what is published. It is short only at the end of the file.
	Read(ctx context.Context, c *file.Content, p []byte, off int64) (int, error)
	// Write returns when p is durable.
	Write(ctx context.Context, c *file.Content, p []byte, off int64) error
	// Append publishes p. Now and then it makes a hole of all but the last keep bytes.
	Append(ctx context.Context, c *file.Content, p []byte, keep int64) error
	// Fill copies source into a new file, and returns when that is durable.
	Fill(ctx context.Context, c *file.Content, source io.Reader) error
	// OpenImage takes the open over, for the holder with that token.
	OpenImage(c *file.Content, token uint64) (*images.Image, error)
	// SyncDeferred makes this node's changes with write-back durable.
	SyncDeferred(ctx context.Context, ino file.Ino) error
	// LostName tells of an inode whose last name has gone, unless that is 0.
	LostName(gone file.Ino)
}

// Config is what Files needs.
type Config struct {
	Node    *service.Node
	Rights  *permit.Checker
	Quotas  *quota.Accounts
	Holders *holders.Holders
	Blocks  *blocks.Cache
	Core    Core
}

// Files is the filesystem for the daemon itself, which must not use its own mount. Paths are below the root; calls are
// made as ctx's principal.
type Files struct {
	cfg       *Config
	rootsOnly bool // resolve fails with errNotRoots at a name that a user other than root can replace
}

// New makes it.
func New(cfg Config) Files { return Files{cfg: &cfg} }

const (
	maxLinks     = 40
	holdersFiles = 8 // of a directory that are asked where they lie
	removals     = 16
)

// ensure makes a name, and the directories above it, for their owner alone, unless it is there.
func (f Files) ensure(ctx context.Context, name string, mode uint32) (file.Attr, error) {
	a, err := f.Stat(ctx, name)
	if !errors.Is(err, dc.NotFound) {
		return a, err
	}
	if a, err = f.ensure(ctx, pathname.Dir(name), file.Dir|0o700); err != nil {
		return a, err
	}
	create := file.Make{Dir: a.Ino, Name: path.Base(name), Mode: mode, Exclusive: true}
	a, _, err = f.cfg.Node.Make(ctx, create)
	if errors.Is(err, dc.Exists) {
		return f.Stat(ctx, name)
	}
	return a, err
}

// change runs fn while a file is open for writing.
func (f Files) change(ctx context.Context, ino file.Ino, fn func(*file.Content) error) error {
	if err := f.cfg.Rights.Permit(ctx, file.Access{Ino: ino, Want: file.Rights(fuse.W_OK)}); err != nil {
		return err
	}
	if err := f.checkMode(ctx, ino, fuse.W_OK); err != nil {
		return err
	}
	c, err := f.cfg.Node.Open(ctx, ino, fuse.W_OK)
	if err != nil {
		return err
	}
	defer f.cfg.Node.Closed(ino)
	return fn(&c)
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
		err = f.cfg.Rights.Permit(ctx, file.Access{Ino: a.Ino, Want: file.MayRead})
	}
	return a, err
}

// readAt reads what is published: appends that wait on this node may yet end up behind another node's.
func (f Files) readAt(ctx context.Context, ino file.Ino, p []byte, off int64) (int, error) {
	c, err := f.cfg.Node.Open(ctx, ino, fuse.R_OK)
	if err != nil {
		return 0, err
	}
	defer f.cfg.Node.Closed(ino)
	return f.cfg.Core.Read(ctx, &c, p, off)
}

// WriteAt writes to a file, which is made if need be, and returns when that is durable.
func (f Files) WriteAt(ctx context.Context, name string, p []byte, off int64) error {
	a, err := f.ensure(ctx, name, file.Regular|0o600)
	if err != nil {
		return err
	}
	return f.change(ctx, a.Ino, func(c *file.Content) error { return f.cfg.Core.Write(ctx, c, p, off) })
}

// Append publishes p at the end of a file, which is made if need be. Now and then it makes a hole of all but the last
// keep bytes.
func (f Files) Append(ctx context.Context, name string, p []byte, keep int64) error {
	a, err := f.ensure(ctx, name, file.Regular|0o600)
	if err != nil {
		return err
	}
	return f.change(ctx, a.Ino, func(c *file.Content) error { return f.cfg.Core.Append(ctx, c, p, keep) })
}

// Remove removes a file, or a directory of files, if it is there.
func (f Files) Remove(ctx context.Context, name string) error {
	names := f.cfg.Node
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
		_, err = f.cfg.Node.Unlink(ctx, dir.Ino, path.Base(name), true)
	}
	return err
}

// RemoveTree does what the line remove-tree of a directory's ctl does.
func (f Files) RemoveTree(ctx context.Context, name string) error {
	dir, err := f.Stat(ctx, pathname.Dir(name))
	if err != nil {
		return err
	}
	gone, err := f.cfg.Node.RemoveTree(ctx, dir.Ino, path.Base(name))
	f.cfg.Core.LostName(gone)
	return err
}

// Holders gives the nodes that hold the beginning of a file, or of the first files of a directory, those with most of
// it first.
func (f Files) Holders(ctx context.Context, name string) ([]dc.NodeID, error) {
	a, err := f.Stat(ctx, name)
	entries := []file.Entry{{Attr: a}}
	if err == nil && a.IsDir() {
		entries, err = f.cfg.Node.List(ctx, a.Ino, "", holdersFiles)
	}
	held := map[dc.NodeID]int64{}
	for _, e := range entries {
		if err != nil || e.Attr.Mode&file.TypeMask != file.Regular {
			continue
		}
		c, _ := f.cfg.Node.Content(ctx, e.Attr.Ino, 0) // it is a hint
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
	mostFirst := func(a, b dc.NodeID) int { return cmp.Or(cmp.Compare(held[b], held[a]), cmp.Compare(a, b)) }
	return slices.SortedFunc(maps.Keys(held), mostFirst), err
}
