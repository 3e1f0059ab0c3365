package writeback

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// read calls fn, under the lock, if ino is delegated. It waits while the delegation may have been revoked.
func (c *Cache) read(ctx context.Context, ino file.Ino, fn func(*data.Copy) error) (held bool, err error) {
	if !c.active.Load() {
		return false, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		d := c.session.holding(ino)
		if d == nil {
			return false, nil
		}
		if c.cfg.Clock() < d.until {
			return true, fn(d.rows)
		}
		if err := c.waitLocked(ctx); err != nil {
			return true, err
		}
	}
}

// peek is read without the wait. fn is told for how long an answer may be kept; not above 0 if it may be wrong already.
func (c *Cache) peek(ino file.Ino, fn func(d *delegation, left time.Duration)) (held bool) {
	if !c.active.Load() {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.session.holding(ino)
	if d != nil && fn != nil {
		// What the kernel keeps runs out before an idle session ends, so that its end blocks no directory.
		now := c.cfg.Clock()
		fn(d, min(d.until-now, max(c.session.used+idleAfter-now, time.Nanosecond)))
	}
	return d != nil
}

func (c *Cache) holds(ino file.Ino) bool { return c.peek(ino, nil) }

// overlay is the client.Overlay of a cache.
type overlay struct{ c *Cache }

func (o overlay) Holds(ino file.Ino) bool { return o.c.holds(ino) }

func (o overlay) Leased(ino file.Ino) (a file.Attr, left time.Duration) {
	o.c.peek(ino, func(d *delegation, l time.Duration) { a, left = attrOf(d.rows.Bare(ino)), l })
	return a, left
}

func (o overlay) Stat(ctx context.Context, ino file.Ino, access uint32) (a file.Attr, held bool, err error) {
	held, err = o.c.read(ctx, ino, func(rows *data.Copy) error {
		if a = attrOf(rows.Bare(ino)); access == 0 {
			return nil
		}
		return data.Access(rows, caller(ctx), ino, access)
	})
	return a, held, err
}

func (o overlay) Lookup(ctx context.Context, dir file.Ino, name string) (ino file.Ino, held bool, err error) {
	held, err = o.c.read(ctx, dir, func(rows *data.Copy) error {
		if err := needDir("lookup", rows, dir); err != nil {
			return err
		}
		if ino = rows.Named(dir, name); ino == 0 {
			return dc.Errorf(dc.NotFound, "lookup", name, "")
		}
		return nil
	})
	return ino, held, err
}

func (o overlay) List(
	ctx context.Context, dir file.Ino, after string, limit int,
) (page []file.Entry, held bool, err error) {
	held, err = o.c.read(ctx, dir, func(rows *data.Copy) error {
		for name, e := range data.Entries(rows, dir, after) {
			if len(page) == limit {
				break
			}
			page = append(page, file.Entry{Name: name, Attr: file.Attr{Ino: file.Ino(e.Ino)}})
		}
		return needDir("readdir", rows, dir)
	})
	return page, held, err
}

func needDir(op string, rows *data.Copy, ino file.Ino) error {
	if rows.Bare(ino).Mode&file.TypeMask != file.Dir {
		return dc.Errorf(dc.NotDir, op, ino.String(), "")
	}
	return nil
}

// LeasedName gives the inode of a name from memory, and for how long that holds unless the keeper is told.
func (c *Cache) LeasedName(dir file.Ino, name string) (ino file.Ino, left time.Duration) {
	if !c.peek(dir, func(d *delegation, l time.Duration) { ino, left = d.rows.Named(dir, name), l }) {
		return c.Data.LeasedName(dir, name)
	}
	if ino != 0 {
		_, own := c.Leased(ino)
		left = min(left, own)
	}
	return ino, left
}

// Open notes ino as open and gives the beginning of its content. As under a lease, the kernel has checked the mode.
func (c *Cache) Open(ctx context.Context, ino file.Ino, access uint32) (content file.Content, err error) {
	named := false
	held, err := c.read(ctx, ino, func(rows *data.Copy) error {
		if named = rows.Bare(ino).Nlink > 0; named { // otherwise only the leader knows whether it has been purged
			c.Opened(ino)
			content = contentOf(rows, ino, 0)
		}
		return nil
	})
	if err == nil && held && !named { // the leader may not even have heard that it was made
		err = c.yield(ctx)
	}
	if err != nil || named {
		return content, err
	}
	return c.Data.Open(ctx, ino, access)
}

// Content gives the content of ino from an offset on.
func (c *Cache) Content(ctx context.Context, ino file.Ino, from int64) (content file.Content, err error) {
	held, err := c.read(ctx, ino, func(rows *data.Copy) error { content = contentOf(rows, ino, from); return nil })
	if held {
		return content, err
	}
	return c.Data.Content(ctx, ino, from)
}

// Near is Content for a caller who needs only a few extents.
func (c *Cache) Near(ctx context.Context, ino file.Ino, from int64) (file.Content, error) {
	if c.holds(ino) {
		return c.Content(ctx, ino, from)
	}
	return c.Data.Near(ctx, ino, from)
}

func contentOf(rows *data.Copy, ino file.Ino, from int64) file.Content {
	in, _ := data.Inode(rows, ino)
	extents, to := data.Extents(rows, in, from, file.MaxExtentsPage)
	return file.Content{
		Attr: attrOf(in), InlineOff: in.InlineOff, Inline: in.Inline, Extents: extents, From: from, To: to,
		Few: in.Extents <= file.MaxExtentsPage,
	}
}

// Readlink reads a symbolic link.
func (c *Cache) Readlink(ctx context.Context, ino file.Ino) (target []byte, err error) {
	_, err = c.read(ctx, ino, func(rows *data.Copy) error {
		in, err := data.Inode(rows, ino)
		target = in.GetTarget()
		return err
	})
	if err != nil || len(target) > 0 {
		return target, err
	}
	return c.Data.Readlink(ctx, ino)
}

// Xattr reads an extended attribute.
func (c *Cache) Xattr(ctx context.Context, ino file.Ino, name string) (value []byte, err error) {
	held, err := c.read(ctx, ino, func(rows *data.Copy) (err error) {
		value, err = data.Xattr(rows, caller(ctx), ino, []byte(name))
		return err
	})
	if held && c.unrestricted(ctx) {
		return value, err
	}
	return c.Data.Xattr(ctx, ino, name)
}

// Xattrs lists the names of extended attributes.
func (c *Cache) Xattrs(ctx context.Context, ino file.Ino) (names []string, err error) {
	held, err := c.read(ctx, ino, func(rows *data.Copy) (err error) {
		names, err = data.Xattrs(rows, caller(ctx), ino)
		return err
	})
	if held && c.unrestricted(ctx) {
		return names, err
	}
	return c.Data.Xattrs(ctx, ino)
}

// Permit asks the leader whether the caller may use an inode, once it knows the inode's present path.
func (c *Cache) Permit(ctx context.Context, a file.Access) (path string, err error) {
	if err := c.yield(ctx); err != nil {
		return "", err
	}
	return c.Data.Permit(ctx, a)
}

// Claimed tells which claims this node can use. A delegation includes all.
func (c *Cache) Claimed(ino file.Ino) (modes file.Claim, buffer uint64, err error) {
	held := c.peek(ino, func(d *delegation, left time.Duration) {
		if left > 0 {
			modes, buffer = file.ClaimWrite|file.ClaimExec|file.ClaimBuffer|file.ClaimCache, d.id
			modes |= file.ClaimStores | file.ClaimLocks
		}
	})
	if held {
		return modes, buffer, nil
	}
	return c.Data.Claimed(ino)
}

// Claim blocks until this node has claims on a file.
func (c *Cache) Claim(ctx context.Context, ino file.Ino, want file.Claim, reclaim bool) error {
	if held, err := c.read(ctx, ino, func(*data.Copy) error { return nil }); held {
		return err
	}
	return c.Data.Claim(ctx, ino, want, reclaim)
}

func attrOf(in *command.DataInode) file.Attr {
	if in == nil {
		return file.Attr{}
	}
	return file.Attr{
		Ino: file.Ino(in.Ino), Mode: in.Mode, Nlink: in.Nlink, UID: in.Uid, GID: in.Gid, Rdev: in.Rdev, Size: in.Size,
		Layout:    data.LayoutOf(in),
		Allocated: in.Allocated, Atime: in.Atime, Mtime: in.Mtime, Ctime: in.Ctime, Btime: in.Btime,
		Reductions: in.Reductions,

		Trash: file.Ino(in.Trash), IsTrash: data.IsTrash(in), Quotas: file.NewQuotas(data.QuotasOf(in)),
		Parent: file.Ino(in.Parent), Version: in.Version, ACL: data.HasACL(in), Xattrs: in.XattrBytes > 0,
		Image:    file.ImageOwner{UID: in.ImageUid, GID: in.ImageGid},
		Settings: data.SettingsOf(in),
	}
}
