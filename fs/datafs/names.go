package datafs

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/fuseattr"
	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/datafs/internal/trash"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Lookup implements fuse.RawFileSystem. With ENOENT, out says how long the kernel may keep that answer.
func (f *FS) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	ctx, stop, err := f.req.Begin(cancel, h)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	if len(name) > nameMax { // from memory it would be absent
		return f.req.Status(ctx, dc.Errorf(dc.NameTooLong, "lookup", name,
			"the name has %d bytes, the limit is %d", len(name), nameMax))
	}
	if err := f.rights.PermitSearch(ctx, file.Ino(h.NodeId)); err != nil {
		return f.req.Status(ctx, err)
	}
	who, _ := dc.PrincipalOf(ctx)
	if !f.rights.Restricted(who) { // the listing could be refused, and that audited
		f.misses.ListAhead(ctx, f.node, file.Ino(h.NodeId), name)
	}
	a, err := f.cfg.Service.Lookup(ctx, file.Ino(h.NodeId), name)
	if name == file.JobsDir && file.Ino(h.NodeId) == file.Root && errors.Is(err, dc.NotFound) { // so nobody can make it
		err = dc.Errorf(dc.NotOwner, "lookup", name, "the name is reserved for the output of jobs")
	}
	keeps := f.keeps.Load() && h.Opcode == opLookup // otherwise the answer does not go to the kernel
	if keeps && err != nil && dc.KindOf(err) == dc.NotFound {
		out.SetEntryTimeout(f.kernel.PromiseAbsent(h.Pid, file.Ino(h.NodeId), name))
	}
	if err != nil {
		return f.req.Status(ctx, err)
	}
	f.req.Reached()
	f.trash.Note(a)
	f.quotas.Note(a)
	f.indexNames.note(a.Ino, name)
	n := f.open(a.Ino)
	if n != nil {
		if a, err = n.settled(ctx, a); err == nil {
			err = f.beforeAttributes(ctx, n)
		}
		if err != nil {
			return f.req.Status(ctx, err)
		}
	}
	fuseattr.FillEntry(f.door.Guest(), out, a)
	if keeps {
		if a.IsDir() && isUnchecked(ctx) { // it must look each name up there
			f.kernel.Drain(a.Ino)
		}
		still := f.stillAt(a)
		ofName, ofAttr := f.kernel.PromiseName(h.Pid, file.Ino(h.NodeId), name, a, still)
		if ofName > 0 && mayBeLong(ctx, name) {
			ofName, ofAttr = f.kernel.LengthenName(h, name, a, ofAttr, still, f.isClosed)
		}
		out.SetEntryTimeout(ofName)
		out.SetAttrTimeout(ofAttr)
	} else if n == nil {
		f.req.Put(h.Pid, a)
	}
	return fuse.OK
}

// Mkdir implements fuse.RawFileSystem.
func (f *FS) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	mode := file.Dir | in.Mode&0o7777
	return f.make(cancel, &in.InHeader, file.Make{Name: name, Mode: mode &^ (in.Umask & 0o777), FullMode: &mode}, out)
}

// Mknod implements fuse.RawFileSystem.
func (f *FS) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	mode := in.Mode
	if mode&file.TypeMask == 0 {
		mode |= file.Regular
	}
	return f.make(cancel, &in.InHeader, file.Make{Name: name, Mode: mode &^ (in.Umask & 0o777), FullMode: &mode, Rdev: in.Rdev}, out)
}

// Symlink implements fuse.RawFileSystem.
func (f *FS) Symlink(cancel <-chan struct{}, h *fuse.InHeader, target, name string, out *fuse.EntryOut) fuse.Status {
	return f.make(cancel, h, file.Make{Name: name, Mode: file.Symlink | 0o777, Target: []byte(target)}, out)
}

func (f *FS) make(cancel <-chan struct{}, h *fuse.InHeader, m file.Make, out *fuse.EntryOut) (st fuse.Status) {
	ctx, stop, err := f.beginChange(cancel, h)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	m.Dir, m.Exclusive, m.Image = file.Ino(h.NodeId), true, fuseattr.ImageOwnerOf(f.door.Guest(), h.Owner)
	ctx, change := f.kernel.ChangeName(ctx, m.Dir, m.Name)
	defer change.End(&st)
	a, _, err := f.quotas.Make(ctx, m)
	if err != nil {
		return f.req.Status(ctx, err)
	}
	a = f.saw(a)
	f.kernel.Told(h.Pid, a)
	fuseattr.FillEntry(f.door.Guest(), out, a)
	return fuse.OK
}

// Link implements fuse.RawFileSystem. As with Rename, what was written is published before the name is.
func (f *FS) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) (st fuse.Status) {
	ctx, stop, err := f.beginChange(cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	if err := f.publishForName(ctx, "link", name, file.Ino(in.Oldnodeid)); err != nil {
		return f.req.Status(ctx, err)
	}
	room, err := f.quotas.ReserveLink(ctx, file.Ino(in.Oldnodeid), file.Ino(in.NodeId))
	if err != nil {
		return f.req.Status(ctx, err)
	}
	defer room.Release()
	ctx, change := f.kernel.ChangeName(ctx, file.Ino(in.NodeId), name)
	defer change.End(&st)
	a, err := f.cfg.Service.Link(ctx, file.Ino(in.Oldnodeid), file.Ino(in.NodeId), name)
	if err != nil {
		return f.req.Status(ctx, err)
	}
	if n := f.open(a.Ino); n != nil {
		n.mu.Lock()
		n.nameless = false
		n.mu.Unlock()
	}
	fuseattr.FillEntry(f.door.Guest(), out, f.changed(ctx, a))
	return fuse.OK
}

// Readlink implements fuse.RawFileSystem.
func (f *FS) Readlink(cancel <-chan struct{}, h *fuse.InHeader) ([]byte, fuse.Status) {
	ctx, stop, err := f.req.Begin(cancel, h)
	defer stop()
	if err != nil {
		return nil, f.req.Status(ctx, err)
	}
	if err := f.rights.Permit(ctx, file.Access{Ino: file.Ino(h.NodeId), Want: file.MayRead}); err != nil {
		return nil, f.req.Status(ctx, err)
	}
	target, err := f.cfg.Service.Readlink(ctx, file.Ino(h.NodeId))
	return target, f.req.Status(ctx, err)
}

// Unlink implements fuse.RawFileSystem.
func (f *FS) Unlink(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return f.remove(cancel, h, name, false)
}

// Rmdir implements fuse.RawFileSystem.
func (f *FS) Rmdir(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return f.remove(cancel, h, name, true)
}

func (f *FS) remove(cancel <-chan struct{}, h *fuse.InHeader, name string, rmdir bool) (st fuse.Status) {
	ctx, stop, err := f.beginChange(cancel, h)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	ctx, change := f.kernel.ChangeName(ctx, file.Ino(h.NodeId), name)
	defer change.End(&st)
	change.Removes()
	if err := f.volumes.CheckNotMounted(ctx, file.Ino(h.NodeId), name); err != nil {
		return f.req.Status(ctx, err)
	}
	gone, err := f.trash.Unlink(ctx, file.Ino(h.NodeId), name, rmdir)
	f.lostName(gone)
	return f.req.Status(ctx, err)
}

// unlinkTree removes a name of any kind, into the trash if there is one. The kernel is then shown a directory's new
// place: rename(2) fails with ESTALE if it is the first to find a directory under another parent.
func (f *FS) unlinkTree(ctx context.Context, dir file.Ino, name string) error {
	gone, top, err := f.trash.RemoveTree(ctx, dir, name)
	if moves := f.node.Moves; moves != nil && err == nil && top.IsDir() && !f.guest && f.kernel.Knows(top.Ino) {
		f.followMove(f.node.AsDaemon(ctx), moves, top.Ino)
	}
	f.lostName(gone)
	return err
}

// lostName notes that an inode has no name any more, so that its last release is reported soon.
func (f *FS) lostName(gone file.Ino) {
	if gone == 0 {
		return
	}
	if n := f.open(gone); n != nil {
		n.mu.Lock()
		n.nameless = true
		n.mu.Unlock()
		f.recordOpenOf(n)
	} else {
		f.losses.Forget(gone)
	}
}

// A renameEnd is one of the two names of a rename.
type renameEnd struct {
	dir  file.Ino
	name string
}

// Rename implements fuse.RawFileSystem. What was written to a file is published before its new name is: the habit of writing
// a temporary file and renaming it over the old one never shows an empty file, nor after a power cut one that is lost.
func (f *FS) Rename(cancel <-chan struct{}, in *fuse.RenameIn, name, newName string) (st fuse.Status) {
	room, reserved := f.reserveRename(cancel, in, name, newName)
	if reserved != fuse.OK && reserved != fuse.EXDEV {
		return reserved
	}
	ctx, stop, err := f.beginChange(cancel, &in.InHeader)
	defer stop()
	defer room.ReleaseCounted(ctx)
	if err != nil {
		return f.req.Status(ctx, err)
	}
	dir, newDir := file.Ino(in.NodeId), file.Ino(in.Newdir)
	if reserved == fuse.EXDEV { // mv(1) would copy the tree, also its files that have lost writes
		return cmp.Or(f.req.Status(ctx, f.publishForRename(ctx, dir, name)), reserved)
	}
	from, to := renameEnd{dir: dir, name: name}, renameEnd{dir: newDir, name: newName}
	err = f.prepareMove(ctx, from, to, in.Flags)
	if err == nil && in.Flags&unix.RENAME_EXCHANGE != 0 {
		err = f.prepareMove(ctx, to, from, in.Flags)
	}
	if err == nil {
		ctx, err = f.trash.Replacing(ctx, in, newName)
	}
	if err != nil {
		return f.req.Status(ctx, err)
	}
	ctx, change := f.kernel.ChangeName(ctx, newDir, newName)
	defer change.End(&st)
	if err := change.Renames(kernelcache.Place{Dir: dir, Name: name}, in.Flags&unix.RENAME_EXCHANGE != 0); err != nil {
		return f.req.Status(ctx, dc.Wrap(err, "rename", name))
	}
	began := time.Now()
	gone, err := f.cfg.Service.Rename(ctx, dir, name, newDir, newName, in.Flags)
	if err == nil && f.keeps.Load() {
		f.kernel.Moved(dir, newDir, began)
		if in.Flags&unix.RENAME_EXCHANGE != 0 {
			f.kernel.Moved(newDir, dir, began)
		}
	}
	f.lostName(gone)
	return f.req.Status(ctx, err)
}

// prepareMove sees to it that what has the name from is complete, and as safe as the file whose place it takes.
func (f *FS) prepareMove(ctx context.Context, from, to renameEnd, flags uint32) error {
	if from.dir != to.dir && f.trash.Holds(ctx, to.dir) && !f.trash.Holds(ctx, from.dir) {
		return trash.ErrNewName
	}
	if err := f.publishForRename(ctx, from.dir, from.name); err != nil || flags&unix.RENAME_NOREPLACE != 0 {
		return err
	}
	if err := f.volumes.CheckNotMounted(ctx, to.dir, to.name); err != nil {
		return err
	}
	if err := f.replicateReplacing(ctx, from, to); err != nil {
		return err
	}
	return f.syncReplacing(ctx, from.dir, from.name, to.dir, to.name)
}
