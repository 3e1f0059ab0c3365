package datafs

import (
	"context"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/fuseattr"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// GetAttr implements fuse.RawFileSystem. The dispatcher calls it, too, when the name of the root directory is looked up.
func (f *FS) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	*out = fuse.AttrOut{}
	ino, keeps := file.Ino(in.NodeId), f.keeps.Load()
	if f.pages.Is(in.Pid) {
		a, st := f.statDropped(cancel, &in.InHeader, ino)
		fuseattr.Fill(f.door.Guest(), &out.Attr, &a)
		return st
	}
	if keeps {
		f.kernel.Heard(&in.InHeader)
		f.checkAbsent(cancel, &in.InHeader)
		f.kernel.Enter(ino)
		if st := f.passGate(cancel, &in.InHeader); st != fuse.OK {
			return st
		}
	} else if a, known := f.req.Take(in.Pid, ino); known && in.Opcode != opLookup && f.open(ino) == nil {
		fuseattr.Fill(f.door.Guest(), &out.Attr, &a)
		return fuse.OK
	}
	a, st := f.stat(cancel, in)
	if st != fuse.OK {
		return st
	}
	f.member(ino).beforeSize(cancel, &in.InHeader, a.Size)
	f.trash.Note(a)
	f.quotas.Note(a)
	if keeps && a.IsDir() {
		a.Mtime = f.kernel.CheckListing(a)
	}
	fuseattr.Fill(f.door.Guest(), &out.Attr, &a)
	switch {
	case keeps && (in.Opcode == opGetAttr || in.Opcode == opLookup): // otherwise the answer does not go to the kernel
		still := f.stillAt(a)
		cacheable := func(ino file.Ino) bool { return in.Opcode != opLookup && still(ino) }
		ttl := f.kernel.PromiseAttr(in.Pid, a, cacheable)
		out.SetTimeout(f.kernel.LengthenAttr(&in.InHeader, a, ttl, f.isClosed))
	case in.Opcode == opLookup:
		f.req.Put(in.Pid, a)
	default:
		f.req.Answered(in.Pid, a)
	}
	return fuse.OK
}

func (f *FS) stat(cancel <-chan struct{}, in *fuse.GetAttrIn) (file.Attr, fuse.Status) {
	ino := file.Ino(in.NodeId)
	if fh := in.Fh(); fh != 0 && f.isStale(ino, fh) {
		_, st := f.opened(&in.InHeader, in.NodeId, fh)
		return file.Attr{}, st
	}
	if fh := in.Fh(); fh&cachedBit != 0 {
		h, st := f.opened(&in.InHeader, in.NodeId, fh)
		if h == nil {
			return file.Attr{}, st
		}
		return f.statOpen(cancel, in, h)
	}
	n := f.open(ino)
	if n == nil {
		if a, left := f.cfg.Service.Leased(ino); left > 0 {
			return a, fuse.OK
		}
	}
	if h := f.handle(in.Fh()); h != nil {
		return f.statOpen(cancel, in, h)
	}
	ctx, stop := f.req.Context(cancel, &in.InHeader, f.req.Timeout())
	defer stop()
	a, err := f.cfg.Service.Stat(ctx, ino, 0)
	if ino == file.Root && dc.KindOf(err) == dc.Denied {
		a, err = f.statRoot(ctx)
	}
	if err == nil && n != nil {
		a, err = n.settled(ctx, a)
	}
	if err == nil {
		err = f.beforeAttributes(ctx, n)
	}
	return a, f.req.Status(ctx, err)
}

// statOpen is all that is heard of a read from the kernel's cache.
func (f *FS) statOpen(cancel <-chan struct{}, in *fuse.GetAttrIn, h *handle) (a file.Attr, _ fuse.Status) {
	ctx, stop, err := f.req.Through(h.by, cancel, &in.InHeader, f.req.Timeout())
	defer stop()
	if err == nil {
		_, err = h.guard(ctx)
	}
	if err == nil {
		a, err = f.cfg.Service.Stat(ctx, h.inode.ino, 0)
	}
	if err == nil {
		a, err = h.inode.settled(ctx, a)
	}
	if err == nil {
		err = h.beforeRead(ctx, in.Pid)
	}
	return a, f.req.Status(ctx, err)
}

// SetAttr implements fuse.RawFileSystem. What was written before is published before, so that it cannot undo a new size or time.
func (f *FS) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	set := fuseattr.Change(f.door.Guest(), in)
	if fh, ok := in.GetFh(); ok {
		switch h, st := f.opened(&in.InHeader, in.NodeId, fh); {
		case h != nil:
			ctx, stop, err := f.req.BeginOn(h.by, cancel, &in.InHeader)
			defer stop()
			if err == nil {
				ctx, err = h.guard(dc.WithFence(ctx, h.condition()))
			}
			if err != nil {
				return f.req.Status(ctx, err)
			}
			return f.setAttr(ctx, in, set, out)
		case st != fuse.EBADF && set.Size != nil: // its fence may have gone with an earlier daemon
			return st
		}
	}
	ctx, stop, err := f.req.Begin(cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	return f.setAttr(ctx, in, set, out)
}

func (f *FS) setAttr(ctx context.Context, in *fuse.SetAttrIn, set file.SetAttr, out *fuse.AttrOut) fuse.Status {
	ino := file.Ino(in.NodeId)
	var a file.Attr
	var err error
	n := f.open(ino)
	if n != nil && set.Size != nil {
		if err := n.busyHere(ctx, f, file.ClaimWrite); err != nil {
			return f.req.Status(ctx, err)
		}
		n.beforeTruncate(ctx, f)
	}
	var next *inode
	if set.Mtime != nil { // it goes with the commit of the file's own writes
		next = n
	}
	if err := f.keepOrder(ctx, next); err != nil {
		return f.req.Status(ctx, err)
	}
	if same, ok := f.justSo(ctx, ino, set); ok {
		a = same
	} else if n != nil && (set.Size != nil || set.Mtime != nil || set.Mode != nil ||
		in.Valid&(fuse.FATTR_UID|fuse.FATTR_GID) != 0) {
		a, err = n.setAttr(ctx, set)
	} else {
		a, err = f.cfg.Service.SetAttr(ctx, ino, set)
	}
	made := a
	if err == nil && set.Size != nil && mayBePrivileged(a) {
		if err = f.dropPrivileges(ctx, a, in.Valid&fuse.FATTR_KILL_SUIDGID == 0); err == nil {
			a, err = f.cfg.Service.Stat(ctx, ino, 0)
		}
	}
	if err != nil {
		return f.req.Status(ctx, err)
	}
	if set.Size != nil && *set.Size == 0 {
		f.losses.Forget(ino)
	}
	if n != nil && set.Size != nil {
		a = n.truncated(ctx, f, made, a)
	} else {
		a = f.changed(ctx, a)
	}
	*out = fuse.AttrOut{}
	fuseattr.Fill(f.door.Guest(), &out.Attr, &a)
	return fuse.OK
}

// ctimeTick is the grain of ctime for changes that change nothing else, as a tick of the kernel's clock is on a disk.
const ctimeTick = 4 * time.Millisecond

// justSo tells that ino has the owner and mode that its owner, or root, gives it, and got its ctime just now: archivers set both for each file that they have made.
// Set-id bits, capabilities and access control lists would change all the same.
func (f *FS) justSo(ctx context.Context, ino file.Ino, set file.SetAttr) (file.Attr, bool) {
	if set.Size != nil || set.Atime != nil || set.Mtime != nil || f.guest || !dc.FenceOf(ctx).IsZero() {
		return file.Attr{}, false
	}
	a, left := f.cfg.Service.Leased(ino)
	who, _ := dc.PrincipalOf(ctx)
	is := func(want *uint32, has uint32) bool { return want == nil || *want == has }
	age := time.Since(timeOf(a.Ctime))
	return a, left > 0 && age >= 0 && age < ctimeTick && (who.UID == 0 || who.UID == a.UID) &&
		!f.rights.Restricted(who) &&
		a.Mode&(unix.S_ISUID|unix.S_ISGID) == 0 && !a.ACL && !a.Xattrs && is(set.UID, a.UID) && is(set.GID, a.GID) && is(set.Mode, a.Mode&0o7777)
}

// Access implements fuse.RawFileSystem.
func (f *FS) Access(cancel <-chan struct{}, in *fuse.AccessIn) fuse.Status {
	ctx, stop, err := f.req.Begin(cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	_, err = f.cfg.Service.Stat(ctx, file.Ino(in.NodeId), in.Mask)
	return f.req.Status(ctx, err)
}

// StatFs implements fuse.RawFileSystem.
func (f *FS) StatFs(cancel <-chan struct{}, h *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	ctx, stop, refused := f.req.Begin(cancel, h)
	defer stop()
	var sp file.Space
	var err error
	// A caller without a login gets no error, which would make df fail. A worker then has nothing to tell.
	if refused != nil {
		ctx = f.node.AsDaemon(ctx)
	}
	if refused == nil || !f.cfg.Worker {
		sp, err = f.cfg.Service.Space(ctx)
	}
	if err != nil {
		return f.req.Status(ctx, err)
	}
	const inodesLeft = 1 << 40 // inode numbers do not run out; their rows take room of the same disks
	*out = fuse.StatfsOut{
		Blocks: uint64(sp.Total) / fuseattr.BlockBytes, Bfree: uint64(sp.Free) / fuseattr.BlockBytes,
		Bavail: uint64(sp.Free) / fuseattr.BlockBytes,
		Files:  uint64(sp.Inodes) + inodesLeft, Ffree: inodesLeft,
		Bsize: fuseattr.BlockBytes, Frsize: fuseattr.BlockBytes, NameLen: nameMax,
	}
	if refused == nil {
		f.quotas.StatFs(ctx, file.Ino(h.NodeId), out)
	}
	return fuse.OK
}
