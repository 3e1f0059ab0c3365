package datafs

import (
	"context"
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// dropPrivileges does what Linux does before a file's content changes: it removes the file's capabilities and, unless
// the caller has CAP_FSETID (keepsSetID), its set-id bits. The kernel cannot be relied on for that: it skips the step
// for writes that bypass its cache, and it does not hear of privileges that another node has given.
func (f *FS) dropPrivileges(ctx context.Context, a file.Attr, keepsSetID bool) error {
	who, _ := dc.PrincipalOf(ctx)
	system := f.node.AsDaemon(ctx)
	if a.Xattrs {
		_, err := f.cfg.Service.Xattr(system, a.Ino, capabilities)
		if err == nil {
			err = f.removeCapabilities(system, a.Ino)
		}
		if err != nil && dc.KindOf(err) != dc.NoAttr {
			return err
		}
	}
	mode := a.Mode & 0o7777 &^ unix.S_ISUID
	inGroup := who.UID == 0 || who.GID == a.GID || slices.Contains(who.Groups, a.GID)
	if mode&unix.S_IXGRP != 0 || !inGroup {
		mode &^= unix.S_ISGID
	}
	if keepsSetID || mode == a.Mode&0o7777 {
		return nil
	}
	set := file.SetAttr{Mode: &mode}
	if f.cfg.Worker && who.UID != 0 && who.UID != a.UID {
		set = sameOwner(a)
	}
	_, err := f.cfg.Service.SetAttr(system, a.Ino, set)
	return err
}

// sameOwner is a chown that changes nothing. Any writer may make it, and like every chown it removes set-id bits and
// capabilities.
func sameOwner(a file.Attr) file.SetAttr { return file.SetAttr{UID: &a.UID} }

// removeCapabilities does that for a caller who may write to the file or owns it.
func (f *FS) removeCapabilities(ctx context.Context, ino file.Ino) error {
	if err := f.rights.Permit(ctx, file.Access{Ino: ino, Want: file.AsOpen | file.MayWrite}); err != nil {
		return err
	}
	if who, _ := dc.PrincipalOf(ctx); !f.cfg.Worker || who.UID == 0 {
		return f.cfg.Service.RemoveXattr(f.node.AsDaemon(ctx), ino, capabilities)
	}
	if _, err := f.cfg.Service.Xattr(ctx, ino, capabilities); err != nil {
		return err
	}
	a, err := f.cfg.Service.Stat(ctx, ino, 0)
	if err == nil {
		_, err = f.cfg.Service.SetAttr(ctx, ino, sameOwner(a))
	}
	return err
}

// dropPrivileges is [FS.dropPrivileges] for an open file. It looks once, and again after forgetPrivileges.
func (n *inode) dropPrivileges(ctx context.Context, keepsSetID bool) error {
	changes := n.privilegeChanges.Load() + 1
	if n.noSetID.Load() == changes || keepsSetID && n.noCapabilities.Load() == changes {
		return nil
	}
	n.mu.Lock()
	a := n.last
	n.mu.Unlock()
	if mayBePrivileged(a) {
		a, err := n.fs.cfg.Service.Stat(ctx, n.ino, 0)
		if err == nil {
			err = n.fs.dropPrivileges(ctx, a, keepsSetID)
		}
		if err != nil {
			return err
		}
	}
	if n.noCapabilities.Store(changes); !keepsSetID {
		n.noSetID.Store(changes)
	}
	return nil
}

// mayBePrivileged tells whether a file has set-id bits, or extended attributes among which capabilities could be.
func mayBePrivileged(a file.Attr) bool { return a.Xattrs || a.Mode&(unix.S_ISUID|unix.S_ISGID) != 0 }

// forgetPrivileges notes that the file may have been given capabilities or set-id bits.
func (n *inode) forgetPrivileges() { n.privilegeChanges.Add(1) }

// beforeChange prepares for a change through h other than a write: other nodes publish their writes, and the file
// loses its privileges.
func (h *handle) beforeChange(ctx context.Context, in *fuse.InHeader) error {
	if err := h.view.keepOrder(ctx, h.inode); err != nil {
		return err
	}
	h.inode.collectStores(ctx, h.pages)
	keepsSetID := !h.view.guest && hasFSETID(in)
	return h.inode.underClaim(ctx, func(writes.Claim) error { return h.inode.dropPrivileges(ctx, keepsSetID) })
}

// hasFSETID tells whether the caller is root with CAP_FSETID, for requests in which the kernel does not say so.
func hasFSETID(in *fuse.InHeader) bool {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3, Pid: int32(in.Pid)}
	var sets [2]unix.CapUserData
	if in.Uid != 0 || in.Pid == 0 || unix.Capget(&header, &sets[0]) != nil {
		return false
	}
	return sets[0].Effective&(1<<unix.CAP_FSETID) != 0
}

// setCapabilities gives a file capabilities. Earlier writes are published first, or their commit would remove them.
func (f *FS) setCapabilities(ctx context.Context, ino file.Ino, value []byte, flags uint32) error {
	if n := f.open(ino); n != nil {
		if err := n.handOver(ctx); err != nil {
			return err
		}
		defer func() {
			n.mu.Lock()
			defer n.mu.Unlock()
			n.last.Xattrs = true // it may be, even after an error
			n.forgetPrivileges()
		}()
	}
	return f.cfg.Service.SetXattr(ctx, ino, capabilities, value, flags)
}
