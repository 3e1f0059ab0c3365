package kernelcache

import (
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// KeptPagesFrom is the size of a file whose pages are worth a claim. Those of a smaller one outlast an open only while
// the file is quiet.
const KeptPagesFrom = 128 * dc.KiB

// quietAfter is how long after its last change a file counts as quiet.
const quietAfter = 2 * time.Second

// Quiet tells whether a is a regular file that has not changed for a while. That only predicts that it will not change
// soon, so no promise depends on it.
func Quiet(a file.Attr, now time.Time) bool {
	return a.Mode&file.TypeMask == file.Regular && now.Sub(time.Unix(0, a.Ctime)) > quietAfter
}

// Opened notes that an open found a. If that was on its way for long, later attributes may be promised, under which the
// kernel would read its content without asking.
func (k *Cache) Opened(a file.Attr) {
	if leased, left := k.leases.Leased(a.Ino); left <= 0 || leased.Version != a.Version {
		k.stir(a.Ino)
	}
}

// KeepsPages tells whether an open that found a may leave the kernel its pages. still is as for PromiseAttr.
func (k *Cache) KeepsPages(a file.Attr, still func(file.Ino) bool) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := time.Now()
	k.sweepLocked(now)
	n := k.inodeLocked(a.Ino, now)
	if n == nil || !still(a.Ino) {
		return false
	}
	if n.paged != a.Version {
		n.paged, n.pagedAt = a.Version, now
	}
	return now.Sub(n.pagedAt) > wakeLag
}

// WasOpened tells whether KeepsPages has been asked about this version of a file lately.
func (k *Cache) WasOpened(a file.Attr) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	n := k.inodes[a.Ino]
	return n != nil && n.paged == a.Version
}

// HasRoomForPages tells whether KeepsPages can remember a small file without crowding names and attributes out.
func (k *Cache) HasRoomForPages(a file.Attr) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	n := k.inodes[a.Ino]
	return len(k.inodes) < k.limit/2 || n != nil && n.paged != 0
}

// ForgetPages has the next open of a file count as the first, which drops its pages.
func (k *Cache) ForgetPages(ino file.Ino) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if n := k.inodes[ino]; n != nil {
		n.paged = 0
	}
}

// DroppedPages notes that an open has returned which was answered after began, and did not keep the pages.
func (k *Cache) DroppedPages(ino file.Ino, began time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if n := k.inodes[ino]; n != nil && !n.pagedAt.After(began) {
		n.pagedAt = time.Time{}
	}
}
