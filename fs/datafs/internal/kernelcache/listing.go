package kernelcache

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	maxListing      = 16_384 // names of a directory whose listing the kernel may keep
	direntNameLenAt = 16     // the offset of namelen in struct fuse_dirent
)

// A Listing describes the entries of one version of a directory in the kernel's pages. One handle at a time uses those
// pages, for KeptFor at most. Its fields are guarded by Cache.mu. See docs/design/mount.md#listings.
type Listing struct {
	attr  file.Attr
	names []string // by offset, as in positions; nil until a handle has read to the end

	expiry *time.Timer // of the handle that uses the pages; nil if there is none
	leased time.Time   // until then, no change returns before this node has heard of it

	ended    bool          // the handle must not use the pages again
	stale    bool          // the kernel may have pages that nobody must read
	chmodded bool          // the kernel may have been told another owner or mode than that of attr
	dropped  chan struct{} // closed when the drop is over; nil until it begins
}

// OpenListing lets a new handle of the directory a use the kernel's pages if it can. It returns their listing,
// or nil, and the names that they have by offset.
func (k *Cache) OpenListing(a file.Attr) (*Listing, []string) {
	l, names, dropping := k.tryListing(a)
	if dropping {
		k.flush()
		l, names, _ = k.tryListing(a)
	}
	return l, names
}

func (k *Cache) tryListing(a file.Attr) (_ *Listing, names []string, dropping bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	d, now := k.inodes[a.Ino], time.Now()
	leased, left := k.leases.Leased(a.Ino)
	if k.inherited || k.resumed[a.Ino] > 0 || !d.mayDiscard(a, now) || leased != a || left < KeptMost {
		return nil, nil, false
	}
	l := k.compareListingLocked(d, a)
	if l == nil { // not every kernel drops the old pages at an open without FOPEN_KEEP_CACHE
		d.listing = &Listing{attr: a, stale: true}
		k.dropLocked(d.listing)
		return nil, nil, true
	}
	if l.stale || l.expiry != nil {
		return nil, nil, false
	}
	l.leased, l.dropped = now.Add(left), nil
	l.expiry = time.AfterFunc(KeptFor, func() { k.withdraw(func(time.Time) { k.endListingLocked(d) }) })
	return l, slices.Clip(l.names), false
}

// KnowsHandles tells whether all handles are known that may use the pages of a directory.
func (k *Cache) KnowsHandles() bool { return !k.inherited }

// ResumeHandles counts those that earlier daemons have given out, by directory. It follows Attach.
func (k *Cache) ResumeHandles(counts map[file.Ino]int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.inherited, k.resumed = false, counts
}

// CloseResumed is called when one of them is released.
func (k *Cache) CloseResumed(dir file.Ino) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.resumed[dir] > 1 {
		k.resumed[dir]--
	} else {
		delete(k.resumed, dir)
	}
}

// CompleteListing tells whether the kernel may keep the names that l's handle has read up to the end.
func (k *Cache) CompleteListing(l *Listing, names []string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if a, left := k.leases.Leased(l.attr.Ino); l.ended || a != l.attr || left <= 0 {
		return false
	}
	if l.names == nil && len(names) <= min(maxListing, 2*k.limit-k.listed) {
		l.names = slices.Clone(names)
		k.listed += len(names)
	}
	return l.names != nil
}

// EndUncached answers a READDIR at the end of a directory with a truncated entry, which the kernel skips. After an
// empty answer it would take its pages to be complete, and list from them.
func EndUncached(out *fuse.DirEntryList) {
	if out.AddDirEntry(fuse.DirEntry{Name: "."}) {
		binary.NativeEndian.PutUint32(out.Bytes()[direntNameLenAt:], dc.MaxNameBytes)
	}
}

// CloseListing is called when the handle of l, which may be nil, is released.
func (k *Cache) CloseListing(l *Listing) {
	if l == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	l.expiry.Stop()
	if l.expiry = nil; l.ended {
		k.inodes[l.attr.Ino].listing = nil
	}
}

// endListingLocked gives up the listing of d, if it has one. The next one can begin when its handle is closed.
func (k *Cache) endListingLocked(d *keptInode) {
	l := d.listing
	if l == nil || l.ended {
		return
	}
	k.listed -= len(l.names)
	l.ended, l.stale, l.names = true, l.names != nil, nil
	switch {
	case l.expiry == nil:
		d.listing = nil
	case l.stale && time.Now().Before(l.leased): // otherwise the daemon was paused, and CheckListing takes over
		k.dropLocked(l)
	}
}

// compareListingLocked ends the listing of d unless it is of the attributes a, and gives the listing that d has then.
func (k *Cache) compareListingLocked(d *keptInode, a file.Attr) *Listing {
	if d.listing == nil && k.crashed { // any directory may have had a handle that used the pages
		d.listing = &Listing{attr: file.Attr{Ino: a.Ino}, ended: true, stale: true}
	}
	if l := d.listing; l != nil && l.attr != a {
		l.chmodded = l.chmodded || !standsFor(l.attr, a)
		k.endListingLocked(d)
	}
	return d.listing
}

func (l *Listing) isStale() bool { return l != nil && l.stale }

// CheckListing deals with pages that a paused or killed daemon could not drop in time. It gives the mtime for the
// answer to a GETATTR, which the kernel sends before it lists the directory from the start.
func (k *Cache) CheckListing(a file.Attr) (mtime int64) {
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
func (k *Cache) dropLocked(l *Listing) {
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
