package datafs

import (
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	maxListing = 16_384  // names of a directory whose listing the kernel may keep
	maxListed  = 262_144 // names in all listings of one connection
)

// A listing describes the entries of a directory in the kernel's pages. All handles that use those pages were opened
// on one version of the directory, so they agree on the offsets. Its fields are guarded by kernelCache.mu.
type listing struct {
	attr     file.Attr
	names    []string // by offset, as in positions; nil until the first handle has read to the end
	handles  int
	outdated bool          // the directory may have changed
	dropped  bool          // the pages were dropped after that
	chmodded bool          // the owner or mode may have differed from attr
	dropping chan struct{} // holds a token during a drop
}

func newListing(a file.Attr) *listing { return &listing{attr: a, dropping: make(chan struct{}, 1)} }

// mayDrop tells whether the pages of d's listing can be dropped while the directory has the attributes a. A drop makes
// the kernel discard the attributes that are in flight, and those calls check permissions with the ones that it had.
func (d *keptInode) mayDrop(a file.Attr) bool {
	return !d.listing.chmodded || a.IsDir() && standsFor(d.has, a)
}

// openListing lets a new handle of the directory a use the kernel's cache if it can, and gives the flags for OPENDIR.
func (k *kernelCache) openListing(h *dirHandle, a file.Attr) (flags uint32) {
	k.mu.Lock()
	defer k.mu.Unlock()
	d := k.inodeLocked(a.Ino, time.Now())
	if d == nil || k.notify == nil || k.inherited || !k.leasedAs(a) {
		return fuse.FOPEN_KEEP_CACHE
	}
	k.staleListingLocked(d, a)
	switch l := d.listing; {
	case l == nil:
		d.listing = newListing(a) // without FOPEN_KEEP_CACHE, the open drops the old pages
	case l.names == nil:
		return fuse.FOPEN_KEEP_CACHE
	default:
		flags, h.positions.names = fuse.FOPEN_KEEP_CACHE, slices.Clip(l.names)
	}
	h.listing = d.listing
	h.listing.handles++
	return flags | fuse.FOPEN_CACHE_DIR
}

func (k *kernelCache) leasedAs(a file.Attr) bool {
	leased, left := k.leases.Leased(a.Ino)
	return left >= keptMost && leased == a
}

// endListing comes before the empty answer to a READDIR, with which the kernel takes its pages to be complete. If they
// are outdated they are dropped, and the next reader finds them missing. a is the directory now.
// The caller holds h.mu.
func (k *kernelCache) endListing(h *dirHandle, a file.Attr) fuse.Status {
	k.mu.Lock()
	d, l, names := k.inodes[h.ino], h.listing, h.positions.names
	k.staleListingLocked(d, a)
	if !k.leasedAs(l.attr) || l.names == nil && (len(names) > maxListing || k.listed+len(names) > maxListed) {
		k.outdateLocked(d)
	}
	drop := l.outdated && d.mayDrop(a)
	if l.outdated && !drop { // the attributes are not cached then, so checkListing comes next
		l.dropped = false
	}
	if !l.outdated && l.names == nil {
		l.names = slices.Clone(names)
		k.listed += len(names)
	}
	k.mu.Unlock()
	if drop {
		return k.dropListing(l, dc.OpTimeout)
	}
	return fuse.OK
}

func (k *kernelCache) closeListing(h *dirHandle) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if l := h.listing; l != nil {
		if l.handles--; l.names == nil {
			k.outdateLocked(k.inodes[h.ino])
		}
	}
}

// revokeListingLocked is outdateLocked before a change returns. It has withdraw drop the pages of open handles, which
// the kernel reads without a GETATTR after seekdir(3). If the leases have expired, a chmod may have returned already,
// so the drop is left to checkListing.
func (k *kernelCache) revokeListingLocked(d *keptInode) {
	if l := d.listing; l != nil && l.names != nil && l.handles > 0 {
		clock, ok := k.leases.(interface{ LeaseLeft(file.Ino) time.Duration })
		if ok && clock.LeaseLeft(l.attr.Ino) > 0 {
			k.drops = append(k.drops, l)
		}
	}
	k.outdateLocked(d)
}

// outdateLocked gives up the listing of d, if it has one. The next one can begin when its handles are closed.
func (k *kernelCache) outdateLocked(d *keptInode) {
	l := d.listing
	if l == nil || k.inherited {
		return
	}
	k.listed -= len(l.names)
	l.names, l.outdated = nil, true
	if l.handles == 0 {
		d.listing = nil
	}
}

// staleListingLocked compares the listing of d with the directory's attributes, and gives it if an open handle could
// read outdated pages.
func (k *kernelCache) staleListingLocked(d *keptInode, a file.Attr) *listing {
	if d.listing == nil && k.inherited { // the handles that an earlier daemon gave out are not known
		d.listing = newListing(a)
		d.listing.outdated, d.listing.chmodded = true, true
	}
	if l := d.listing; l != nil && l.attr != a {
		l.chmodded = l.chmodded || !standsFor(l.attr, a)
		k.outdateLocked(d)
	}
	if l := d.listing; l != nil && l.outdated && !l.dropped {
		return l
	}
	return nil
}

// checkListing comes before the answer to a GETATTR, which the kernel sends before it lists a changed directory from
// the start. The kernel itself compares only the mtime, which users can set.
func (k *kernelCache) checkListing(thread uint32, a file.Attr) fuse.Status {
	k.mu.Lock()
	d := k.inodeLocked(a.Ino, time.Now())
	if d == nil {
		d = &keptInode{}
	}
	stale := k.staleListingLocked(d, a)
	harmless := stale != nil && d.mayDrop(a)
	k.mu.Unlock()
	if stale == nil || !harmless && !synth.InGetdents(thread, wakeLag) { // that call checks no permission
		return fuse.OK
	}
	return k.dropListing(stale, dc.OpTimeout)
}

// dropListing drops the pages of an outdated listing. The kernel holds none of them during a READDIR. It does while it
// copies entries to a reader, whose page fault can take any time, so the wait has a timeout.
func (k *kernelCache) dropListing(l *listing, timeout time.Duration) fuse.Status {
	deadline := time.After(timeout)
	select {
	case l.dropping <- struct{}{}:
	case <-deadline:
		return fuse.EIO
	}
	done := make(chan fuse.Status, 1)
	go func() {
		done <- k.notify(uint64(l.attr.Ino), 0, 0)
		<-l.dropping
	}()
	select {
	case st := <-done:
		if st != fuse.OK && st != fuse.ENOENT {
			return fuse.EIO
		}
	case <-deadline:
		return fuse.EIO
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	l.dropped = true
	return fuse.OK
}
