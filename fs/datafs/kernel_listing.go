package datafs

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc/file"
)

const (
	maxListing      = 16_384 // names of a directory whose listing the kernel may keep
	direntNameLenAt = 16     // the offset of namelen in struct fuse_dirent
)

// A listing describes the entries of one version of a directory in the kernel's pages. One handle at a time uses those
// pages, for keptFor at most. Its fields are guarded by kernelCache.mu. See docs/design/mount.md#listings.
type listing struct {
	attr  file.Attr
	names []string // by offset, as in positions; nil until a handle has read to the end

	expiry *time.Timer // of the handle that uses the pages; nil if there is none
	leased time.Time   // until then, no change returns before this node has heard of it

	ended    bool          // the handle must not use the pages again
	stale    bool          // the kernel may have pages that nobody must read
	chmodded bool          // the kernel may have been told another owner or mode than that of attr
	dropped  chan struct{} // closed when the drop is over; nil until it begins
}

// openListing lets a new handle of the directory a use the kernel's pages if it can, and tells whether it does.
func (k *kernelCache) openListing(h *dirHandle, a file.Attr) bool {
	uses, dropping := k.tryListing(h, a)
	if dropping {
		k.flush()
		uses, _ = k.tryListing(h, a)
	}
	return uses
}

func (k *kernelCache) tryListing(h *dirHandle, a file.Attr) (uses, dropping bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	d, now := k.inodes[a.Ino], time.Now()
	leased, left := k.leases.Leased(a.Ino)
	if k.inherited || !d.mayDiscard(a, now) || leased != a || left < keptMost {
		return false, false
	}
	l := k.compareListingLocked(d, a)
	if l == nil { // not every kernel drops the old pages at an open without FOPEN_KEEP_CACHE
		d.listing = &listing{attr: a, stale: true}
		k.dropLocked(d.listing)
		return false, true
	}
	if l.stale || l.expiry != nil {
		return false, false
	}
	l.leased, l.dropped = now.Add(left), nil
	l.expiry = time.AfterFunc(keptFor, func() { k.withdraw(func(time.Time) { k.endListingLocked(d) }) })
	h.listing, h.positions.names = l, slices.Clip(l.names)
	return true, false
}

// completeListing tells whether the kernel may keep what a handle has read up to the end. The caller holds h.mu.
func (k *kernelCache) completeListing(h *dirHandle) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	l, names := h.listing, h.positions.names
	if a, left := k.leases.Leased(h.ino); l.ended || a != l.attr || left <= 0 {
		return false
	}
	if l.names == nil && len(names) <= min(maxListing, 2*k.limit-k.listed) {
		l.names = slices.Clone(names)
		k.listed += len(names)
	}
	return l.names != nil
}

// endUncached answers a READDIR at the end of a directory with a truncated entry, which the kernel skips. After an
// empty answer it would take its pages to be complete, and list from them.
func endUncached(out *fuse.DirEntryList) {
	if out.AddDirEntry(fuse.DirEntry{Name: "."}) {
		binary.NativeEndian.PutUint32(out.Bytes()[direntNameLenAt:], nameMax)
	}
}

func (k *kernelCache) closeListing(h *dirHandle) {
	l := h.listing
	if l == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	l.expiry.Stop()
	if l.expiry = nil; l.ended {
		k.inodes[h.ino].listing = nil
	}
}

// endListingLocked gives up the listing of d, if it has one. The next one can begin when its handle is closed.
func (k *kernelCache) endListingLocked(d *keptInode) {
	l := d.listing
	if l == nil || l.ended {
		return
	}
	k.listed -= len(l.names)
	l.ended, l.stale, l.names = true, l.names != nil, nil
	switch {
	case l.expiry == nil:
		d.listing = nil
	case l.stale && time.Now().Before(l.leased): // otherwise the daemon was paused, and checkListing takes over
		k.dropLocked(l)
	}
}

// compareListingLocked ends the listing of d unless it is of the attributes a, and gives the listing that d has then.
func (k *kernelCache) compareListingLocked(d *keptInode, a file.Attr) *listing {
	if d.listing == nil && k.crashed { // any directory may have had a handle that used the pages
		d.listing = &listing{attr: file.Attr{Ino: a.Ino}, ended: true, stale: true}
	}
	if l := d.listing; l != nil && l.attr != a {
		l.chmodded = l.chmodded || !standsFor(l.attr, a)
		k.endListingLocked(d)
	}
	return d.listing
}

func (l *listing) isStale() bool { return l != nil && l.stale }

// checkListing deals with pages that a paused or killed daemon could not drop in time. It gives the mtime for the
// answer to a GETATTR, which the kernel sends before it lists the directory from the start.
func (k *kernelCache) checkListing(a file.Attr) (mtime int64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	d := k.inodeLocked(a.Ino, time.Now())
	if d == nil {
		d = &keptInode{}
	}
	l := k.compareListingLocked(d, a)
	if l.isStale() && (!l.chmodded || standsFor(d.has, a)) {
		k.dropLocked(l)
		k.mu.Unlock()
		k.flush()
		k.mu.Lock()
	}
	// Until the kernel has the new mode, only another mtime makes it give the pages up, and users can set the old one.
	setBack := l != nil && a.Version != l.attr.Version && (a.Mtime == l.attr.Mtime || k.crashed && a.Mtime != a.Ctime)
	if l.isStale() && setBack {
		return a.Mtime ^ 1
	}
	return a.Mtime
}

// dropLocked begins to drop stale pages, and flush waits for that. The kernel must have the directory's owner and
// mode, because it discards the attributes that are in flight. It locks a page while it copies entries to a reader,
// whose page fault can take any time, so the drop has a goroutine of its own.
func (k *kernelCache) dropLocked(l *listing) {
	if l.dropped != nil {
		return
	}
	dropped := make(chan struct{})
	l.dropped, k.drops = dropped, append(k.drops, dropped)
	go func() {
		defer close(dropped)
		st := k.notify(uint64(l.attr.Ino), 0, 0)
		k.mu.Lock()
		defer k.mu.Unlock()
		l.stale = st != fuse.OK && st != fuse.ENOENT
	}()
}
