package datafs

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/dbindex"
	"missingos/fs/datafs/internal/fuseattr"
	"missingos/fs/datafs/internal/losses"
	"missingos/fs/datafs/internal/marks"
	"missingos/fs/datafs/internal/pagecache"
	"missingos/fs/datafs/internal/request"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/leaseclock"
)

// A handle is an open file description.
type handle struct {
	inode    *inode
	number   uint64
	view     *FS        // the mount that it belongs to
	claims   file.Claim // what it needs while it is open
	flags    uint32
	writable bool
	appends  bool // it was opened with O_APPEND
	sync     bool
	direct   bool                     // the kernel does not ask for fresh attributes before it reads
	pages    *connPages               // of its connection; nil for the daemon's own use
	by       *request.Opener          // nil for the daemon's own use
	losses   int                      // of the inode when it was opened: with the next it is stale
	fence    atomic.Pointer[dc.Fence] // what its writes are conditioned on
	locker   synth.LockingThread
	openedAt time.Duration // by leaseclock.Now; 0 if an earlier daemon has opened it

	drops       int              // of the inode, as of its open or last fsync; under inode.mu
	dropped     error            // of an earlier daemon, which no fsync has reported; under inode.mu
	lossesAdded uint64           // losses.Count at its open
	task        *losses.Task     // nil outside tasks; see awaitTasks
	attempt     losses.AttemptID // of that task
	mappable    marks.Slot       // see losses.MarkMappable

	droppedAt atomic.Pointer[time.Time] // when its open was answered, if that dropped the pages

	handleScan
	handleCrash
	handleLocks
}

// condition is what the handle's writes are conditioned on.
func (h *handle) condition() dc.Fence {
	if h.view != nil && !h.view.fence.IsZero() {
		return h.view.fence
	}
	if f := h.fence.Load(); f != nil {
		return *f
	}
	return dc.Fence{}
}

// told is what a caller is to hear who had the file published with the outcome err.
func (h *handle) told(ctx context.Context, err error) error {
	if _, stale := h.guard(ctx); stale != nil {
		return stale
	}
	return h.inode.told(h.condition(), err)
}

// setFence conditions the writes of the caller's descriptors of a file; see synth.OpenedBy.
func (f *FS) setFence(in *fuse.InHeader, value []byte) error {
	fence, err := synth.ParseFence(value)
	if err != nil || fence == f.fence && !fence.IsZero() {
		return err
	}
	if !f.fence.IsZero() {
		return dc.Errorf(dc.Unsupported, "setxattr", synth.FenceXattr,
			"the task has an exclusive volume, so all its changes in /dc/data are under its own token %s", f.fence)
	}
	f.awaitTasks()
	f.mu.Lock()
	var of []*handle
	for _, h := range f.handles {
		if h.inode.ino == file.Ino(in.NodeId) && h.writable {
			of = append(of, h)
		}
	}
	f.mu.Unlock()
	mine, err := synth.OpenedBy(in.Pid, of, (*handle).opener)
	if err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, h := range mine {
		err = cmp.Or(err, h.tieLocked(h.task))
		h.fence.Store(&fence)
	}
	return err
}

// Open implements fuse.RawFileSystem. The kernel drops what it has cached of the file unless that is known to be right.
// Appending handles bypass its cache, since it cannot know where appended data ends up. So do those that only read,
// and those of tasks, unless they are cached ones (cached.go).
func (f *FS) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if f.pages.Is(in.Pid) {
		f.member(file.Ino(in.NodeId)).beforeDrop()
		*out = fuse.OpenOut{OpenFlags: fuse.FOPEN_NOFLUSH} // it needs no handle
		return fuse.OK
	}
	ctx, stop, err := f.req.Begin(cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	by, c, err := f.openAs(ctx, &in.InHeader, file.Ino(in.NodeId), request.Access(in.Flags))
	if err != nil {
		return f.req.Status(ctx, err)
	}
	h, a := f.openHandle(by, in.Flags, &c, out), c.Attr // the inode shares c from here on
	if err := f.claimOpen(ctx, &in.InHeader, h, out.Fh, &a); err != nil {
		return f.req.Status(ctx, err)
	}
	if h.writable && !f.guest && h.pages.LacksVersion() { // another node has published for this open
		h.inode.followChange(ctx)
	}
	h.keepPages(ctx, a, out)
	if h.pageUse().Reads && !h.scans { // isScan has found no write-back
		h.inode.noteWriteback()
	}
	return fuse.OK
}

// openAs checks that the caller may open an inode with the bits of access(2) in want, and opens it at the service.
func (f *FS) openAs(
	ctx context.Context, in *fuse.InHeader, ino file.Ino, want uint32,
) (*request.Opener, file.Content, error) {
	if err := f.losses.CheckCopy(ino, in.Pid); err != nil && want == fuse.R_OK {
		return nil, file.Content{}, err
	}
	by, err := f.req.NewOpener(ctx, in, file.Access{Ino: ino, Want: file.Rights(want)})
	if err != nil {
		return nil, file.Content{}, err
	}
	by.Opened(ino)
	c, err := f.cfg.Service.Open(ctx, ino, want)
	if err == nil && c.Attr.Disk.Image && want&fuse.W_OK != 0 {
		f.cfg.Service.Closed(ino)
		err = file.RefuseDiskWrite("open", ino)
	}
	return by, c, err
}

// makeOpen makes a file for an open.
func (f *FS) makeOpen(
	ctx context.Context, in *fuse.CreateIn, m file.Make,
) (_ *request.Opener, a file.Attr, existed bool, _ error) {
	mode := file.Regular | in.Mode&0o7777
	m.Dir, m.Mode, m.FullMode = file.Ino(in.NodeId), mode&^(in.Umask&0o777), &mode
	m.Open, m.Claim, m.Image = true, f.claimsToMake(in.Flags), fuseattr.ImageOwnerOf(f.door.Guest(), in.Owner)
	want := file.Access{Ino: m.Dir, Name: cmp.Or(m.Name, "."), Want: file.Rights(request.Access(in.Flags))}
	by, err := f.req.NewOpener(ctx, &in.InHeader, want)
	if err != nil {
		return nil, a, false, err
	}
	if err := f.keepOrder(ctx, nil); err != nil {
		return nil, a, false, err
	}
	a, existed, err = f.quotas.Make(ctx, m)
	by.Opened(a.Ino)
	return by, a, existed, err
}

// claimOpen gets the claims of a handle of a file that existed, and brings a up to date. If it fails, so has the open.
func (f *FS) claimOpen(ctx context.Context, in *fuse.InHeader, h *handle, fh uint64, a *file.Attr) error {
	err := h.claim(ctx, false)
	if err == nil && h.claims == file.ClaimExec && f.claims != nil {
		err = h.inode.refresh(ctx) // a writer may have finished meanwhile
	}
	if err == nil {
		err = h.inode.awaitStores(ctx, h.pages)
	}
	if err != nil {
		f.Release(nil, &fuse.ReleaseIn{InHeader: *in, Fh: fh})
		return err
	}
	if h.claims != 0 {
		h.inode.mu.Lock()
		defer h.inode.mu.Unlock()
		*a = h.inode.last
	}
	return nil
}

// claimMade gets the claims of a handle whose open has made the file. The file is there even if that fails, so the open
// succeeds, and the claims are asked for again.
func (h *handle) claimMade(ctx context.Context) {
	if err := h.claim(ctx, true); err != nil {
		h.inode.use(h, true)
	}
}

// claimsToMake gives the claims that are asked for along with a new file.
func (f *FS) claimsToMake(flags uint32) file.Claim {
	if claims := f.claimsFor(flags); claims != 0 && f.claims != nil {
		return claims | file.ClaimBuffer
	}
	return 0
}

func (f *FS) openHandle(by *request.Opener, flags uint32, c *file.Content, out *fuse.OpenOut) *handle {
	f.mu.Lock()
	f.last++
	out.Fh = f.last<<1 | handleBits(flags)
	f.mu.Unlock()
	scans := f.isScan(by, flags, c.Attr)
	if scans && f.kernel.WasOpened(c.Attr) || f.mayCache(by, flags, c.Attr) {
		out.Fh |= cachedBit
	}
	h := f.newHandle(out.Fh, by, flags, c, leaseclock.Now())
	if scans {
		h.beginScan()
	}
	if h.bypasses() {
		out.OpenFlags |= fuse.FOPEN_DIRECT_IO
	}
	return h
}

// bypasses tells whether the handle is opened with FOPEN_DIRECT_IO.
func (h *handle) bypasses() bool {
	cached := h.isCached() || h.flags&request.OpenExec != 0
	return h.appends || !cached && (h.view.guest || !h.writable && h.view.mapsDirect.Load())
}

func (f *FS) newHandle(
	number uint64, by *request.Opener, flags uint32, c *file.Content, openedAt time.Duration,
) *handle {
	h := &handle{inode: f.acquire(c), number: number, by: by, flags: flags, openedAt: openedAt}
	h.losses = h.inode.lossesSoFar() // first: it may add a loss
	h.lossesAdded = f.losses.Count()
	writes := flags&unix.O_ACCMODE != unix.O_RDONLY
	if f.guest || writes || f.losses.Has(h.inode.ino) {
		h.task = f.taskOf(by.Header().Pid)
	}
	h.attempt = h.task.ID()
	f.addHandle(h)
	f.kernel.Opening(h.inode.ino)
	return h
}

// opener returns the thread that opened the handle.
func (h *handle) opener() uint32 { return h.by.Header().Pid }

// addHandle completes a handle from its inode, number, opener and flags, and makes it known.
func (f *FS) addHandle(h *handle) {
	n, mode := h.inode, h.flags&unix.O_ACCMODE
	h.view, h.claims = f, f.claimsFor(h.flags)
	h.writable, h.sync = mode != unix.O_RDONLY, h.flags&unix.O_DSYNC != 0
	h.appends = h.writable && h.flags&unix.O_APPEND != 0
	h.direct = h.flags&unix.O_DIRECT != 0 || h.bypasses()
	mappable := !f.guest && mode == unix.O_RDWR
	n.mu.Lock()
	h.drops, _ = n.writes.Drops()
	h.openPagesLocked()
	n.mu.Unlock()
	if mappable {
		h.mappable = f.losses.MarkMappable(n.ino, h.attempt)
	}
	f.mu.Lock()
	f.handles[h.number] = h
	f.mu.Unlock()
	if mappable || h.flags&request.OpenExec != 0 {
		h.record(recordedOpen)
	}
}

// Create implements fuse.RawFileSystem. The file may have been made by another node since the kernel looked.
func (f *FS) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) (st fuse.Status) {
	ctx, stop, err := f.req.Begin(cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	ctx, change := f.kernel.ChangeName(ctx, file.Ino(in.NodeId), name)
	defer change.End(&st)
	by, a, existed, err := f.makeOpen(ctx, in, file.Make{Name: name, Exclusive: in.Flags&unix.O_EXCL != 0})
	if err != nil {
		return f.req.Status(ctx, err)
	}
	f.indexNames.note(a.Ino, name)
	if !existed {
		h := f.openHandle(by, in.Flags, &file.Content{Attr: a, To: 1 << 62}, &out.OpenOut)
		h.claimMade(ctx)
		if name == dbindex.BerkeleyRegion && h.pageUse().Maps { // its content is stored through the mapping
			h.inode.setKeeper(dbindex.BerkeleyDB)
			h.reserveSoon(ctx)
		}
	} else if a, err = f.reopen(ctx, in, a, &out.OpenOut); err != nil {
		return f.req.Status(ctx, err)
	}
	fuseattr.FillEntry(f.door.Guest(), &out.EntryOut, f.changed(ctx, a))
	return fuse.OK
}

// Tmpfile implements fuse.RawFileSystem: a file without a name, which goes with its last handle unless it is linked before.
func (f *FS) Tmpfile(cancel <-chan struct{}, in *fuse.CreateIn, out *fuse.CreateOut) fuse.Status {
	ctx, stop, err := f.req.Begin(cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	by, a, _, err := f.makeOpen(ctx, in, file.Make{Nameless: true, Linkable: in.Flags&unix.O_EXCL == 0})
	if err != nil {
		return f.req.Status(ctx, err)
	}
	f.openHandle(by, in.Flags, &file.Content{Attr: a, To: 1 << 62}, &out.OpenOut).claimMade(ctx)
	f.lostName(a.Ino)
	fuseattr.FillEntry(f.door.Guest(), &out.EntryOut, a)
	return fuse.OK
}

// reopen opens a file that a creation found, and truncates it if flags say so: the kernel believes it is new.
func (f *FS) reopen(ctx context.Context, in *fuse.CreateIn, a file.Attr, out *fuse.OpenOut) (file.Attr, error) {
	defer f.cfg.Service.Closed(a.Ino)
	if a.IsDir() {
		return a, dc.Errorf(dc.IsDir, "open", a.Ino.String(), "")
	}
	// The kernel has not checked the mode, and an open that is answered from memory does not.
	if _, err := f.cfg.Service.Stat(ctx, a.Ino, request.Access(in.Flags)); err != nil {
		return a, err
	}
	by, c, err := f.openAs(ctx, &in.InHeader, a.Ino, request.Access(in.Flags))
	if err != nil {
		return a, err
	}
	h := f.openHandle(by, in.Flags, &c, out)
	a = c.Attr
	if err := f.claimOpen(ctx, &in.InHeader, h, out.Fh, &a); err != nil || in.Flags&unix.O_TRUNC == 0 {
		return a, err
	}
	if err = h.beforeChange(ctx, &in.InHeader); err == nil {
		a, err = h.inode.setAttr(ctx, file.SetAttr{Size: new(int64(0)), Open: true})
	}
	if err != nil {
		f.Release(nil, &fuse.ReleaseIn{InHeader: in.InHeader, Fh: out.Fh})
		return a, err
	}
	f.losses.Forget(a.Ino)
	return a, nil
}

func (f *FS) handle(fh uint64) *handle {
	f.awaitTasks()
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.handles[fh]
}

// Flush implements fuse.RawFileSystem: a descriptor is closed, and what was written becomes visible on every node.
func (f *FS) Flush(_ <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	if in.Fh&writeBit == 0 && f.isStale(file.Ino(in.NodeId), in.Fh) {
		return fuse.OK
	}
	h, st := f.closing(&in.InHeader, in.NodeId, in.Fh)
	if h == nil {
		return st
	}
	f.req.Drop(in.Pid)
	if at := h.droppedAt.Swap(nil); at != nil {
		f.kernel.DroppedPages(h.inode.ino, *at)
	}
	if !h.writable && !h.inode.locked.Load() {
		return fuse.OK
	}
	ctx, stop := f.req.Finishing(h.by, &in.InHeader) // not interruptible: the caller could not try again
	defer stop()
	var err error
	if h.writable {
		err = h.told(ctx, h.inode.flush(ctx))
		h.inode.updateOthers(ctx, h.pages)
		h.inode.updateSizes(ctx, h.pages, pagecache.ForCommits)
	}
	return f.req.Status(ctx, cmp.Or(err, h.unlockProcess(ctx, in.LockOwner)))
}

// Fsync implements fuse.RawFileSystem.
func (f *FS) Fsync(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	h, st := f.opened(&in.InHeader, in.NodeId, in.Fh)
	if h == nil {
		return st
	}
	f.req.Drop(in.Pid)
	ctx, stop := f.req.Finishing(h.by, &in.InHeader)
	defer stop()
	defer h.inode.updateSizes(ctx, h.pages, pagecache.ForCommits)
	defer h.inode.updateOthers(ctx, h.pages)
	err := h.fsync(ctx, cancel, &in.InHeader)
	if err == nil && h.clashed.Load() && h.stored.Load() { // an earlier connection has replaced its stores
		err = h.clashError()
	}
	return f.req.Status(ctx, err)
}

// Release implements fuse.RawFileSystem.
func (f *FS) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	f.awaitTasks()
	f.mu.Lock()
	h := f.handles[in.Fh]
	delete(f.handles, in.Fh)
	f.mu.Unlock()
	if h == nil {
		f.staleMappers.release(file.Ino(in.NodeId), in.Fh)
		return
	}
	h.forget()
	defer f.losses.UnmarkMappable(h.mappable)
	n := h.inode
	ctx, stop := f.req.Finishing(h.by, &in.InHeader)
	defer stop()
	err := n.unlockHandle(ctx, h)
	if err == nil && h.writable && n.dirtySince(0) {
		err = n.concerns(h.condition(), n.flush(ctx)) // nobody hears a release, so the error stays for its writer
	}
	if err != nil {
		if h.writable && n.dirtySince(0) {
			n.failTree(err)
		}
		synth.Report(ctx, err)
		f.cfg.Log.Error("written data was lost: it could not be published by the time its file was closed", "inode", uint64(n.ino), "err", err)
	}
	_, _ = h.checkLocks(ctx) // a loss that nobody has heard of is not left for who opens the file next
	n.unuse(h)
	h.closePages()
	h.leaveReservation(ctx)
	n.closeStores(ctx)
	last := f.release(n)
	f.cfg.Service.Closed(n.ino)
	n.mu.Lock()
	nameless := n.nameless
	n.mu.Unlock()
	if last && nameless {
		f.losses.Forget(n.ino)
		f.report(ctx)
	}
}
