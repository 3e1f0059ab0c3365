package datafs

import (
	"context"
	"os"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/internal/mounts"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A cached handle reads from the kernel's pages, and still sees each change that has returned: the kernel checks the
// file's attributes before each read, and hears no new ones before its old pages are gone
// (docs/design/mount.md#pages). Writable handles of the node's own mount use the pages too, without that order.

// readAheadBytes fills a request. The kernel's default of 128 KiB makes the first read of a file a third slower.
const readAheadBytes = dc.MiB

// connectionPages is what the kernel of one connection may have cached of an open file. That of the node's own mount is
// part of the inode. A task's connection has one while it has cached handles.
type connectionPages struct {
	file     *inode
	view     *FS
	missed   missedWrites
	dropTurn chan struct{} // holds a token while catchUp drops pages

	// Under inode.mu.
	paged        uint64 // the version of which the kernel's pages are sure to have every change
	around       uint64 // counts the changes on this node that have bypassed them
	pagedAround  uint64 // how many of those they are sure to have
	cached       map[*handle]struct{}
	withoutTwins bool // the connection is the file's only writer, so some of its pages have no twins
	growthGuard
}

// pagesIn gives the pages of a connection, or nil.
func (n *inode) pagesIn(view *FS) *connectionPages {
	if !view.guest {
		return &n.connectionPages
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.pagesInLocked(view)
}

func (n *inode) pagesInLocked(view *FS) *connectionPages {
	if i := slices.IndexFunc(n.connections, func(p *connectionPages) bool { return p.view == view }); i >= 0 {
		return n.connections[i]
	}
	return nil
}

// allPages gives those of all connections, beginning with the node's own. The caller must not change the slice.
func (n *inode) allPages() []*connectionPages {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.connections
}

// mayCache tells whether an open gives a cached handle. That is safe whoever writes to the file, but each write by
// somebody else then drops all pages.
func (f *FS) mayCache(by *opener, flags uint32, a file.Attr) bool {
	writes, large := flags&unix.O_ACCMODE != unix.O_RDONLY, a.Size >= kernelcache.KeptPagesFrom
	switch who, _ := by.Allowed(); {
	case flags&(fmodeExec|unix.O_APPEND|unix.O_DIRECT) != 0:
		return false
	case !f.guest && f.checkedAtEachRead(who): // splice(2) would outlive a logout; a task ends with its user's rights
		return false
	case !f.fence.IsZero(): // a task with an exclusive volume is usually the only writer of its files
		return (writes || large) && f.canDropPages()
	case writes || !large || !f.kernel.WasOpened(a): // filling pages only slows a file down that is read once
		return false
	}
	f.mu.Lock()
	n, recordable := f.inodes[a.Ino], len(f.handles) < maxRecordedIdle
	f.mu.Unlock()
	return (n == nil || file.Claim(n.inUse.Load())&file.ClaimWrite == 0) && recordable && f.canDropPages()
}

// canDropPages tells whether this daemon and the next can open any file through the connection. Its first success
// also sets the read-ahead.
func (f *FS) canDropPages() bool {
	p := &f.pages
	if p.root == "" || !f.keeps.Load() || !f.mapsDirect.Load() || os.Geteuid() != 0 ||
		f.cfg.Formats.Check(dc.Format013) != nil {
		return false
	}
	p.probe.Do(func() {
		device, err := mounts.DeviceOf(p.root)
		if p.reachable = err == nil; p.reachable {
			err = mounts.SetReadAhead(device, readAheadBytes)
		}
		if err != nil {
			f.cfg.Log.Info("cannot make full use of the kernel's page cache", "path", p.root, "err", err)
		}
	})
	return p.reachable
}

// addCached comes before the first read of a cached handle. The pages of an inherited one may be of any version.
func (n *inode) addCached(h *handle, inherited bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.pagesInLocked(h.view)
	if p == nil {
		p = &connectionPages{file: n, view: h.view, dropTurn: make(chan struct{}, 1)}
		if !inherited {
			p.paged = n.last.Version
		}
		n.connections = append(slices.Clip(n.connections), p)
	}
	if len(p.cached) == 0 {
		p.cached, p.grew = map[*handle]struct{}{}, false
		p.fills++
	}
	p.cached[h], p.partial = struct{}{}, p.partial || inherited
	h.pages = p
}

func (n *inode) removeCached(h *handle) {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := h.pages
	if delete(p.cached, h); len(p.cached) == 0 && p.view.guest {
		n.connections = slices.DeleteFunc(slices.Clone(n.connections), func(o *connectionPages) bool { return o == p })
	}
}

// prepareCached completes the open of a cached handle, and gives the file's present attributes. The kernel does not
// check them before it maps pages that it has kept, so those need the claim as well.
func (h *handle) prepareCached(ctx context.Context) file.Attr {
	h.usesPages(ctx)
	return h.inode.attr()
}

// usesPages comes before the kernel gets pages through a handle, or may keep them for it.
func (h *handle) usesPages(ctx context.Context) {
	f, n := h.view, h.inode
	if !f.guest || h.pages != nil {
		h.record(recordedPages)
		n.pagedBy.Store(h.by)
		n.claimPages(ctx)
	}
	if f.guest && n.mappable.Load() {
		if err := h.task.readsPages(n.ino, n.attr().Version); err != nil {
			f.cfg.Log.Warn("cannot record that a task has mapped a file", "inode", uint64(n.ino), "err", err)
		}
	}
}

// keepPages lets the kernel keep its pages over an open that found a, if they are known to be right.
func (h *handle) keepPages(a file.Attr, out *fuse.OpenOut) {
	f := h.view
	if (!f.guest || !h.writable || h.pages != nil) && f.kernel.KeepsPages(a, f.unchanging) {
		out.OpenFlags |= fuse.FOPEN_KEEP_CACHE
		h.pages.notePageEnd(a.Size)
	} else if a.Size >= kernelcache.KeptPagesFrom {
		h.droppedAt.Store(new(time.Now()))
	}
}

// bypassedLocked counts a change that is missing from the pages of all connections but through, which may be nil.
func (n *inode) bypassedLocked(through *FS) {
	for _, p := range n.connections {
		if p.view != through {
			p.around++
		}
	}
}

// advancePagesLocked notes that two versions differ only by compactions, and by writes that were buffered here.
func (n *inode) advancePagesLocked(from, to uint64) {
	for _, p := range n.connections {
		if from != 0 {
			p.advanceLocked(from, to)
		}
	}
}

// advanceLocked notes that pages which lack nothing of one version lack nothing of a later one.
func (p *connectionPages) advanceLocked(from, to uint64) {
	if p.paged == from && to > from && (p.view.guest || !p.file.bypassed.Load()) {
		p.paged = to
		p.recordLocked()
	}
}

// noteCompactionLocked comes before n.last becomes a.
func (n *inode) noteCompactionLocked(a file.Attr) {
	if a.Revision().SameBytes(n.last.Revision()) {
		n.advancePagesLocked(n.last.Version, a.Version)
	}
}

// recordLocked tells the next daemon of a change of paged.
func (p *connectionPages) recordLocked() {
	if !p.view.guest {
		p.file.recordPagesLocked()
	} else if count, dropped := p.missed.counts(); count == dropped && p.around == p.pagedAround {
		p.view.task.Load().pagesHave(p.file.ino, p.paged)
	}
}

// outdatedLocked tells whether cached handles could read pages that lack somebody else's change.
func (p *connectionPages) outdatedLocked() bool {
	return len(p.cached) > 0 && (p.paged < p.file.last.Version || p.around != p.pagedAround)
}

// mayShowOldPages tells that too, unless the kernel has been given no page since it dropped all.
func (p *connectionPages) mayShowOldPages() bool {
	p.file.mu.Lock()
	defer p.file.mu.Unlock()
	return p.mayShowOldPagesLocked()
}

func (p *connectionPages) mayShowOldPagesLocked() bool {
	return p.outdatedLocked() && p.fills != p.droppedFills
}

// beforeAttributes comes after a file's attributes were read, and before a connection's kernel is told of them.
func (f *FS) beforeAttributes(ctx context.Context, n *inode) error {
	if n == nil {
		return nil
	}
	if p := n.pagesIn(f); p != nil && p.mayShowOldPages() {
		return p.catchUp(ctx)
	}
	return nil
}

// changed is saw and beforeAttributes for the answer to a change, which cannot fail any more.
func (f *FS) changed(ctx context.Context, a file.Attr) file.Attr {
	a = f.saw(a)
	if n := f.open(a.Ino); n != nil {
		n.afterChange(ctx, f)
	}
	return a
}

// beforeRead is beforeAttributes for the check that a thread makes before it reads through a cached handle.
func (p *connectionPages) beforeRead(ctx context.Context, thread uint32) error {
	if err := p.catchUp(ctx); err != nil {
		return err
	}
	p.noteReader(thread)
	return nil
}

// afterChange comes before a change through the connection by returns, which may be nil. A kernel raises the size after
// a write, and neither a mapping nor splice(2) checks pages or size.
func (n *inode) afterChange(ctx context.Context, by *FS) {
	if by != nil {
		if p := n.pagesIn(by); p != nil && p.mayShowOldPages() {
			n.withKernel(ctx, p.catchUp)
		}
	}
	n.updateOthers(ctx, by)
}

// updateOthers is afterChange for all connections but by, whose caller may hold pages.
func (n *inode) updateOthers(ctx context.Context, by *FS) {
	for _, p := range n.allPages() {
		n.mu.Lock()
		outdated := p.view != by && p.outdatedLocked()
		n.mu.Unlock()
		if outdated {
			n.withKernel(ctx, p.catchUp)
		}
	}
}

// unchanging tells that ino changes only in ways that leases tell of: nobody writes or locks it here. Nor must a stale
// handle read it from the kernel's cache.
func (f *FS) unchanging(ino file.Ino) bool {
	n := f.open(ino)
	return (n == nil || !n.stirred.Load() && !n.locked.Load()) && f.stale[ino].Below == 0
}

// stillAt gives what tells whether the kernel may cache a, and so read the file's pages without asking.
func (f *FS) stillAt(a file.Attr) func(file.Ino) bool {
	if n := f.open(a.Ino); n != nil {
		n.calm()
	}
	regular := a.Mode&file.TypeMask == file.Regular
	return func(ino file.Ino) bool {
		n := f.open(ino)
		return f.unchanging(ino) && !(regular && f.unknownReaders) && (n == nil || n.needsNoCheck(f))
	}
}

// needsNoCheck tells that nothing has to be done or checked before a read from a connection's pages.
func (n *inode) needsNoCheck(f *FS) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.pagesInLocked(f)
	if p == nil {
		return true
	}
	count, dropped := p.missed.counts()
	lacksWrites := count != dropped || n.writes > 0 && p.paged < n.last.Version
	if lacksWrites || p.outdatedLocked() || p.grew && len(p.cached) > 0 {
		return false
	}
	for h := range p.cached {
		if !h.readsUnchecked() {
			return false
		}
	}
	for h := range n.users {
		if h.view == f && !h.direct && h.writable && !h.readsUnchecked() {
			return false
		}
	}
	return true
}

// readsUnchecked tells that the handle's next read would be allowed, and that only a new policy can change that.
func (h *handle) readsUnchecked() bool {
	who, allowed := h.by.Allowed()
	return allowed && !h.view.checkedAtEachRead(who)
}

// checkedAtEachRead tells whether who must not read from the kernel's cache without the daemon hearing of it.
func (s *shared) checkedAtEachRead(who dc.Principal) bool {
	return s.restricted(who) || who.Via != nil && who.Via.Login != 0
}
