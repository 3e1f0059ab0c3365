package datafs

import (
	"context"
	"os"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/datafs/internal/pagecache"
	"missingos/fs/datafs/internal/request"
	"missingos/srv/dc/file"
)

// Package pagecache decides when the kernel's pages must go. This file reports opens and reads to it, write.go reports
// writes, and pages_drop.go carries out the drops.

// connPages is what the kernel of one connection may have cached of an open file.
type connPages = pagecache.Conn[*FS]

// pageUse says how the handle uses the pages.
func (h *handle) pageUse() pagecache.Handle {
	return pagecache.Handle{
		Cached: h.isCached(), Bypasses: h.direct, Writes: h.writable, Maps: h.flags&unix.O_ACCMODE == unix.O_RDWR,
		Reads: h.flags&unix.O_ACCMODE != unix.O_WRONLY && h.flags&request.OpenExec == 0, Inherited: h.isInherited(),
	}
}

// openPagesLocked comes before the first request on a handle.
func (h *handle) openPagesLocked() {
	f, n, use := h.view, h.inode, h.pageUse()
	h.pages = n.pages.Open(f, use, &f.twinStore)
	if use.Reads && !n.paging.Load() { // a worker asks for the size in a reader's name
		n.pagedBy.Store(h.by)
	}
	_, marked := f.task.Load().InheritedVersion(n.ino)
	if marked || h.isInherited() && (use.Cached || use.Maps && !f.guest) {
		n.inheritPagesLocked(h.pages, 0)
	}
	if use.Cached {
		if n.cachedHandles == nil {
			n.cachedHandles = map[*handle]struct{}{}
		}
		n.cachedHandles[h] = struct{}{}
	}
	n.recordPagesLocked()
}

// closePages follows the last one.
func (h *handle) closePages() {
	h.view.pages.quiet.noteClose(h)
	h.inode.mu.Lock()
	defer h.inode.mu.Unlock()
	delete(h.inode.cachedHandles, h)
	h.pages.Close(h.pageUse())
}

// reachesPages tells whether the daemon can open files through the connection, and so drop their pages.
func (f *FS) reachesPages() bool { return !f.guest || f.pages.root != "" && os.Geteuid() == 0 }

// usesPages comes before the kernel gets pages through a handle, or may keep them for it. From then on this node hears
// of other nodes' changes, and the next daemon knows of the pages.
func (h *handle) usesPages(ctx context.Context) {
	f, n := h.view, h.inode
	h.record(recordedPages)
	if !h.restsOnLease() {
		n.claimPages(ctx, h.by)
	}
	if f.guest {
		if err := h.task.ReadsPages(n.ino, n.attr().Version); err != nil {
			f.cfg.Log.Warn("cannot record that a task has pages of a file", "inode", uint64(n.ino), "err", err)
		}
	}
}

// keepPages completes an open that found a. It lets the kernel keep its pages, if they are known to be right.
func (h *handle) keepPages(ctx context.Context, a file.Attr, out *fuse.OpenOut) {
	f, program := h.view, h.flags&request.OpenExec != 0
	worthwhile := h.scans || a.Size >= kernelcache.KeptPagesFrom
	// Kept pages may have no twins.
	mayKeep := worthwhile && (!h.writable || !h.direct && !h.pages.NeedsTwins() && !h.needsReservation())
	// The kernel makes no request before it maps or splices a kept page, so those need the claim now.
	claimed := h.isCached() || mayKeep && !program && f.kernel.WasOpened(a)
	if claimed {
		h.usesPages(ctx)
		a = h.inode.attr()
	}
	f.kernel.Opened(a)
	if !mayKeep || !f.kernel.KeepsPages(a, f.unchanging) || !claimed && !program {
		if worthwhile {
			h.droppedAt.Store(new(time.Now()))
		}
		return
	}
	out.OpenFlags |= fuse.FOPEN_KEEP_CACHE
	if !program {
		h.pages.Keep(a.Size)
	}
}

// fillPages answers a read into the kernel's pages, for a mapping, splice(2) or a handle that does not bypass them.
func (h *handle) fillPages(ctx context.Context, in *fuse.ReadIn, dst []byte) (int, error) {
	n, p, off := h.inode, h.pages, int64(in.Offset)
	races := false
	if h.claims == file.ClaimExec {
		p.FillProgram()
	} else {
		h.usesPages(ctx)
		races = p.Fill(pagecache.Use{Thread: in.Pid, From: off, To: off + int64(len(dst))})
	}
	if h.clashed.Load() {
		return 0, h.clashError()
	}
	got, err := h.readCurrent(ctx, in, dst)
	if err != nil {
		return 0, err
	}
	h.view.member(n.ino).show(off, dst[:got])
	p.PagesEnd(off + int64(got))
	p.Twins.Gave(off, dst[:got], p.NeedsTwins() || p.Mappable() && (races || !n.buffersAlone()))
	if p.Outdated() { // until its first page, not every change has reached this kernel
		n.catchUpLater(p)
	}
	return got, nil
}

// buffersAlone tells that the pages will be dropped before another node may write.
func (n *inode) buffersAlone() bool {
	modes, _, _ := n.claimed()
	return modes&file.ClaimBuffer != 0
}

// pagesAfterLock has a thread that has got a lock see what the last holder wrote, or stored on this node.
func (h *handle) pagesAfterLock(ctx context.Context) error {
	if h.view.member(h.inode.ino) != nil { // its pages are never old
		return nil
	}
	if err := h.inode.awaitStores(ctx, h.pages); err != nil {
		return err
	}
	return h.inode.catchUp(ctx, h.pages)
}

// beforeTruncate comes before a connection sets the file's size, for which it needs no handle.
func (n *inode) beforeTruncate(ctx context.Context, view *FS) {
	p := n.pages.Conn(view)
	if len(n.pages.WithStores(p)) > 0 {
		n.pages.Share()
		n.collectStores(ctx, p)
	}
}

// truncated follows that change, which made a, and gives the attributes for its answer from the latest ones.
func (n *inode) truncated(ctx context.Context, view *FS, a, latest file.Attr) file.Attr {
	view.task.Load().MadeVersion(n.ino, a.Version)
	p, now := n.pages.Conn(view), view.saw(latest)
	if p != nil {
		p.Twins.Zeroed(a.Size, file.MaxFileBytes)
		p.Truncated(a.Version, a.Size)
		if now.Size > a.Size { // the kernel cuts its pages at the size in the answer; a drop brings the later one
			now.Size = a.Size
			p.Refused()
		}
		n.recordPages()
	}
	n.updateOthers(ctx, p) // this kernel writes no page back before it has the answer
	return now
}

// setLastLocked takes in the file's latest attributes.
func (n *inode) setLastLocked(a file.Attr) {
	if a.Version != n.last.Version && a.Revision().SameBytes(n.last.Revision()) { // a compaction
		n.advancePagesLocked(n.last.Version, a.Version)
	}
	if a.Size != n.last.Size {
		n.pages.Resized(a.Version)
	}
	if n.content != nil && n.content.Attr.Version != a.Version {
		n.content = nil
	}
	n.last = a
	n.writes.Saw(&a)
	n.pages.Saw(a.Version)
}

// advancePagesLocked notes that two versions differ only by compactions, and by writes that were buffered here.
func (n *inode) advancePagesLocked(from, to uint64) {
	n.pages.Advance(from, to)
	n.recordPagesLocked()
}

// changedAroundPagesLocked notes a change of this node that no kernel has applied to its pages.
func (n *inode) changedAroundPagesLocked() {
	n.pages.Changed(nil, false, true)
	n.recordPagesLocked()
}
