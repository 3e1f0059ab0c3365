package datafs

import (
	"context"
	"maps"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/longlink"
	"missingos/fs/datafs/internal/losses"
	"missingos/fs/datafs/internal/request"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// The number of a handle that can write says how it was opened, so that the next daemon can open it again.
const (
	writeBit = 1
	flagsBit = 1 << 62 // the following bits are valid; 0.12 did not set them
	readBit  = 1 << 61
	syncBit  = 1 << 60

	cachedBit = 1 << 59 // also of a handle that only reads: it is a cached one
)

// sequenceOf gives the part of a handle's number that grows with each open.
func sequenceOf(fh uint64) uint64 { return (fh &^ (flagsBit | readBit | syncBit | cachedBit)) >> 1 }

// isInherited tells whether an earlier daemon has given the handle out.
func (h *handle) isInherited() bool { return sequenceOf(h.number) <= h.view.first }

func handleBits(flags uint32) uint64 {
	if flags&unix.O_ACCMODE == unix.O_RDONLY {
		return 0
	}
	bits := uint64(writeBit | flagsBit)
	if flags&unix.O_ACCMODE == unix.O_RDWR {
		bits |= readBit
	}
	if flags&unix.O_DSYNC != 0 {
		bits |= syncBit
	}
	return bits
}

// earlierFlags gives the flags of a handle that an earlier daemon gave out, unless what it wrote may be lost.
func (f *FS) earlierFlags(fh uint64) (flags uint32, safe bool) {
	f.reviving.Lock()
	defer f.reviving.Unlock()
	if flags, safe = f.inherited[fh]; safe || fh&writeBit == 0 {
		return flags, true
	}
	if flags = unix.O_WRONLY; fh&readBit != 0 {
		flags = unix.O_RDWR
	}
	if fh&syncBit != 0 {
		flags |= unix.O_DSYNC
	}
	return flags, fh&flagsBit != 0 && (!f.guest || f.task.Load().Survived())
}

// Guest serves the same files to another FUSE connection, a task's (docs/design/jobs.md#shims). That has a kernel cache
// of its own (see Attach), whose pages only cached handles read. left is what leave gave in an earlier daemon.
// leave closes what the connection has open, when it serves no more.
func (f *FS) Guest(door *synth.Door, left map[uint64]uint32) (_ fuse.RawFileSystem, leave func() (left map[uint64]uint32)) {
	g := f.view(door, true)
	g.of = f.losses
	g.inherit(left)
	return g, g.leave
}

// BeginTask names the first attempt of a task's connection. handedOver says that the daemon which has served it before
// has stopped cleanly. A volume that is a file counts as open from now on, so that it outlives its name.
func (f *FS) BeginTask(g *synth.Guest, handedOver bool) {
	f.Attempts.BeginTask(g, handedOver)
	f.fence, f.pages.root = g.Fence, g.Root
	opens := f.opens
	for _, v := range g.Volumes {
		if opens != nil && !v.Dir {
			opens.Opened(file.Ino(v.Ino))
			f.volumeFiles = append(f.volumeFiles, file.Ino(v.Ino))
		}
	}
}

// inherit takes the flags of the handles that an earlier daemon has closed.
func (f *FS) inherit(flags map[uint64]uint32) {
	f.inherited = flags
	for fh := range flags {
		f.unknownReaders = f.unknownReaders || fh&cachedBit != 0
	}
}

// leave takes the place of Suspend in a daemon without a keeper. It gives the flags of those handles for writing of
// which nothing is lost.
func (f *FS) leave() map[uint64]uint32 {
	f.detachLong(longlink.MaybeSuccessor)
	f.kernel.RevokeAll() // the connection outlives this daemon's leases
	f.kernels.Remove(f.kernel)
	f.pages.close()
	ctx, cancel := context.WithTimeout(dc.WithPrincipal(context.Background(), dc.System(f.cfg.Node)), dc.OpTimeout)
	defer cancel()
	left := map[uint64]uint32{}
	maps.Copy(left, f.inherited)
	safe := true
	for fh, h := range f.handles {
		ctx, _ := h.inode.asUser(ctx)
		h.holder.Store(nil) // the next daemon must learn of it
		if h.writable && h.told(ctx, h.inode.handOver(ctx)) != nil {
			safe = false
		} else if h.writable && h.condition() == f.fence {
			_ = h.inode.sync(ctx) // if that fails, the next fsync goes through the whole file
			left[fh] = h.flags
		} else if !h.writable && h.isCached() {
			left[fh] = h.flags
		}
		f.Release(nil, &fuse.ReleaseIn{Fh: fh})
	}
	f.task.Load().Park(safe)
	for _, ino := range f.volumeFiles {
		f.cfg.Service.Closed(ino)
	}
	for fh := range f.dirs {
		f.ReleaseDir(&fuse.ReleaseIn{Fh: fh})
	}
	return left
}

// opened finds the handle of a file, as closing does, and has it ready for use. A task whose handle is gone for good
// is ended.
func (f *FS) opened(in *fuse.InHeader, node, fh uint64) (*handle, fuse.Status) {
	h, st := f.closing(in, node, fh)
	if h != nil && h.inode.unloaded.Load() {
		ctx, stop := f.req.Context(nil, in, dc.OpTimeout)
		defer stop()
		if st = f.req.Status(ctx, h.load()); st != fuse.OK {
			h = nil
		}
	}
	if st == fuse.Status(unix.ESTALE) {
		f.taskOf(in.Pid).End(losses.LostDescriptor)
	}
	return h, st
}

// closing finds the handle of a file. One that an earlier daemon gave out and did not describe is opened again, unless
// it has lost something.
func (f *FS) closing(in *fuse.InHeader, node, fh uint64) (*handle, fuse.Status) {
	if h := f.handle(fh); h != nil {
		return h, fuse.OK
	}
	if !f.guest && !f.takenOver {
		return nil, fuse.EBADF
	}
	ctx, stop := f.req.Context(nil, in, dc.OpTimeout)
	defer stop()
	h, err := f.revive(ctx, in, file.Ino(node), fh)
	if err != nil {
		return nil, f.req.Status(ctx, err)
	}
	return h, fuse.OK
}

func (f *FS) revive(ctx context.Context, in *fuse.InHeader, ino file.Ino, fh uint64) (*handle, error) {
	if f.isStale(ino, fh) {
		return nil, f.stale[ino].Refusal(ino)
	}
	flags, safe := f.earlierFlags(fh)
	if !safe {
		f.task.Load().End(losses.LostUnknown)
		return nil, dc.Errorf(dc.Stale, "write", ino.String(),
			"the node's daemon ended while the file was open, and unpublished writes may be lost; open it again")
	}
	by, err := f.req.NewOpener(ctx, in, file.Access{Ino: ino, Want: file.AsOpen | file.Rights(request.Access(flags))})
	if err != nil {
		return nil, err
	}
	if err := f.checkCommitted(ctx, ino, fh); err != nil {
		return nil, err
	}
	c, err := f.cfg.Service.Open(ctx, ino, 0)
	if err != nil {
		return nil, err
	}
	f.reviving.Lock()
	defer f.reviving.Unlock()
	if h := f.handle(fh); h != nil {
		f.cfg.Service.Closed(ino)
		return h, nil
	}
	delete(f.inherited, fh)
	if fh&cachedBit == 0 && (f.guest || flags&unix.O_ACCMODE != unix.O_RDWR) {
		flags |= unix.O_DIRECT
	}
	h := f.newHandle(fh, by, flags, &c, 0)
	if h.pages.Follows() {
		h.usesPages(ctx)
		f.async.Go(h.inode.followChange)
	}
	if h.claims != 0 {
		h.inode.use(h, true) // tendClaims gets them back
	}
	if h.writable {
		h.inode.collectStores(ctx, h.pages)
		f.async.Go(func(context.Context) { h.reserveInherited() })
	}
	return h, nil
}
