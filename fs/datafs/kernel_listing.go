package datafs

import (
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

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
	dropping chan struct{} // holds a token during a drop
}

func newListing(a file.Attr) *listing { return &listing{attr: a, dropping: make(chan struct{}, 1)} }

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
	return left > 0 && leased == a
}

// endListing comes before the empty answer to a READDIR, with which the kernel takes its pages to be complete. If they
// are outdated they are dropped, and the next reader finds them missing. The caller holds h.mu.
func (k *kernelCache) endListing(h *dirHandle) fuse.Status {
	k.mu.Lock()
	l, names := h.listing, h.positions.names
	if !k.leasedAs(l.attr) || l.names == nil && (len(names) > maxListing || k.listed+len(names) > maxListed) {
		k.outdateLocked(k.inodes[h.ino])
	}
	outdated := l.outdated
	if !outdated && l.names == nil {
		l.names = slices.Clone(names)
		k.listed += len(names)
	}
	k.mu.Unlock()
	if outdated {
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

// outdateLocked gives up the listing of d, if it has one. The next one can begin when its handles are closed.
func (k *kernelCache) outdateLocked(d *keptInode) {
	l := d.listing
	if l == nil || k.inherited {
		return
	}
	if l.names != nil && l.handles > 0 { // after seekdir(3) the kernel reads the pages without a GETATTR
		k.drops = append(k.drops, l)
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
		d.listing.outdated = true
	}
	if d.listing != nil && d.listing.attr != a {
		k.outdateLocked(d)
	}
	if l := d.listing; l != nil && l.outdated && !l.dropped {
		return l
	}
	return nil
}

// checkListing comes before the answer to a GETATTR, which the kernel sends before it lists a changed directory from
// the start. The kernel itself compares only the mtime, which users can set.
func (k *kernelCache) checkListing(a file.Attr) fuse.Status {
	k.mu.Lock()
	d := k.inodeLocked(a.Ino, time.Now())
	if d == nil {
		d = &keptInode{}
	}
	stale := k.staleListingLocked(d, a)
	k.mu.Unlock()
	if stale == nil {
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
