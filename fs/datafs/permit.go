package datafs

import (
	"context"
	"strings"

	"missingos/fs/datafs/internal/fuseattr"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// writerLocked is who the unpublished writes are committed as. A writer who has logged in again goes on under the new
// login.
func (n *inode) writerLocked() dc.Principal {
	by := n.writes.Author()
	if was := by.Who; by.Open != nil && was.Via != nil && was.Via.Login != 0 {
		if now, ok := by.Open.Current(); ok && now.UID == was.UID && now.Groups != nil {
			return now
		}
	}
	return by.Who
}

// mayBeRefused tells whether a commit by who can be refused although the file was opened for writing.
func (s *shared) mayBeRefused(who dc.Principal) bool { return s.cfg.Worker || s.rights.Restricted(who) }

// joinsLocked tells whether a write can be committed along with those that wait. One user's writes must not be lost
// because another's are refused.
func (n *inode) joinsLocked(who dc.Principal, h *handle) bool {
	by := n.writes.Author()
	if n.writes.Bytes() == 0 || h.by == by.Open || !n.fs.mayBeRefused(who) && !n.fs.mayBeRefused(by.Who) {
		return true
	}
	return who.Identity() == by.Who.Identity()
}

// asUser gives ctx the principal of somebody who uses the file, if this node is a worker, whose daemon has no rights
// of its own. ok is false if there is none.
func (n *inode) asUser(ctx context.Context) (_ context.Context, ok bool) {
	if !n.fs.cfg.Worker {
		return ctx, true
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for h := range n.users {
		if p, ok := h.by.Current(); ok {
			return dc.WithPrincipal(ctx, p), true
		}
	}
	for h := range n.cachedHandles {
		if p, ok := h.by.Current(); ok {
			return dc.WithPrincipal(ctx, p), true
		}
	}
	if o := n.pagedBy.Load(); o != nil {
		if p, ok := o.Current(); ok {
			return dc.WithPrincipal(ctx, p), true
		}
	}
	return ctx, false
}

// statRoot answers also a caller who is not logged in: `ls -l /dc` must work, and a lookup that fails has the kernel
// forget the whole tree for all users.
func (f *FS) statRoot(ctx context.Context) (file.Attr, error) {
	a, err := f.cfg.Service.Stat(dc.WithPrincipal(ctx, dc.System(f.cfg.Node)), file.Root, 0)
	if f.cfg.Worker && dc.KindOf(err) == dc.Denied { // nobody uses this node
		return file.Attr{Ino: file.Root, Mode: file.Dir | 0o1777, Nlink: 2, Parent: file.Root}, nil
	}
	return a, err
}

// describesAccess tells whether `ls -l` asks for this attribute along with the mode.
func describesAccess(name string) bool {
	return strings.HasPrefix(name, fuseattr.ACLPrefix) || name == "security.selinux"
}

// xattrOfRoot is to such an attribute what statRoot is to the mode.
func (f *FS) xattrOfRoot(ctx context.Context, name string) ([]byte, error) {
	return f.cfg.Service.Xattr(dc.WithPrincipal(ctx, dc.System(f.cfg.Node)), file.Root, name)
}
