package datafs

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/datafs/internal/request"
	"missingos/fs/internal/mounts"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A cached handle reads from the kernel's pages, and still sees each change that has returned: the kernel checks the
// file's attributes before each read, and hears no new ones before its old pages are gone
// (docs/design/mount.md#pages). Writable handles of the node's own mount use the pages too, without that order.

// readAheadBytes fills a request. The kernel's default of 128 KiB makes the first read of a file a third slower.
const readAheadBytes = dc.MiB

func (h *handle) isCached() bool { return h.number&cachedBit != 0 }

// mayCache tells whether an open gives a cached handle. That is safe whoever writes to the file, but each write by
// somebody else then drops all pages.
func (f *FS) mayCache(by *request.Opener, flags uint32, a file.Attr) bool {
	writes, large := flags&unix.O_ACCMODE != unix.O_RDONLY, a.Size >= kernelcache.KeptPagesFrom
	switch {
	case !f.mayUsePages(by, flags):
		return false
	case !f.mapsDirect.Load(): // before Linux 6.6, a task needs a cached handle for MAP_SHARED
		return f.guest && (!f.fence.IsZero() || flags&unix.O_ACCMODE == unix.O_RDWR) && f.preparePages()
	case !f.fence.IsZero(): // a task with an exclusive volume is usually the only writer of its files
		return (writes || large) && f.preparePages()
	case writes || !large || !f.kernel.WasOpened(a): // filling pages only slows a file down that is read once
		return false
	}
	n := f.open(a.Ino)
	return (n == nil || file.Claim(n.inUse.Load())&file.ClaimWrite == 0) && f.canRecord() && f.preparePages()
}

// mayUsePages tells whether the flags and the opener allow a cached handle.
func (f *FS) mayUsePages(by *request.Opener, flags uint32) bool {
	if flags&(request.OpenExec|unix.O_APPEND|unix.O_DIRECT) != 0 {
		return false
	}
	who, _ := by.Allowed()
	return f.guest || !f.checkedAtEachRead(who) // splice(2) would outlive a logout; a task ends with its user's rights
}

// canRecord tells whether there is room for the record of another handle.
func (f *FS) canRecord() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.handles) < maxRecordedIdle
}

// preparePages is canDropPages for handles of any size. Its first success also sets the read-ahead.
func (f *FS) preparePages() bool {
	if !f.canDropPages() {
		return false
	}
	p := &f.pages
	p.readAhead.Do(func() { f.logPagesError(mounts.SetReadAhead(p.device, readAheadBytes)) })
	return true
}

// canDropPages tells whether this daemon and the next can open any file through the connection.
func (f *FS) canDropPages() bool {
	p := &f.pages
	if p.root == "" || !f.keeps.Load() || !f.skipsFlush.Load() || os.Geteuid() != 0 ||
		f.cfg.Formats.Check(dc.Format013) != nil {
		return false
	}
	p.probe.Do(func() {
		device, err := mounts.DeviceOf(p.root)
		p.device, p.reachable = device, err == nil
		f.logPagesError(err)
	})
	return p.reachable
}

func (f *FS) logPagesError(err error) {
	if err != nil {
		f.cfg.Log.Info("cannot make full use of the kernel's page cache", "path", f.pages.root, "err", err)
	}
}

// beforeAttributes comes after a file's attributes were read, and before a connection's kernel is told of them.
func (f *FS) beforeAttributes(ctx context.Context, n *inode) error {
	if n == nil {
		return nil
	}
	if p := n.pages.Conn(f); p != nil && p.ShowsOldPages() {
		return n.catchUp(ctx, p)
	}
	return nil
}

// changed is saw and beforeAttributes for the answer to a change, which cannot fail any more.
func (f *FS) changed(ctx context.Context, a file.Attr) file.Attr {
	a = f.saw(a)
	if n := f.open(a.Ino); n != nil {
		n.afterChange(ctx, n.pages.Conn(f))
	}
	return a
}

// beforeRead is beforeAttributes for the check that a thread makes before it reads through a handle.
func (h *handle) beforeRead(ctx context.Context, thread uint32) error {
	n, p := h.inode, h.pages
	if h.isCached() {
		if err := n.catchUp(ctx, p); err != nil {
			return err
		}
		now := time.Now()
		p.Reading(thread, now, now.Add(-kernelcache.KeptMost))
		return nil
	}
	if err := h.view.beforeAttributes(ctx, n); err != nil || h.direct || p.Has(p.Present()) {
		return err
	}
	if n.fs.skipsFlush.Load() {
		err := n.catchUp(ctx, p)
		if errors.Is(err, unix.ENOENT) { // the mount was moved or covered, so the kernel's check of mtime has to do
			return nil
		}
		return err
	}
	// This cannot wait long: lseek(2) holds the inode's lock during the check, and before Linux 5.16 the drop can need
	// that lock. Then the kernel's check of mtime has to do.
	ctx, cancel := context.WithTimeout(ctx, dropWithin)
	defer cancel()
	if err := n.catchUp(ctx, p); err != nil {
		n.fs.cfg.Log.Debug("cannot drop the kernel's cached pages", "inode", uint64(n.ino), "err", err)
	}
	return nil
}

// unchanging tells that ino changes only in ways that leases tell of: nobody writes or locks it here. Nor must a stale
// handle read it from the kernel's cache.
func (f *FS) unchanging(ino file.Ino) bool {
	n := f.open(ino)
	return (n == nil || !n.activity.stirred.Load() && !n.locked.Load()) && f.stale[ino].Below == 0
}

// stillAt gives what tells whether the kernel may cache a, and so read the file's pages without asking.
func (f *FS) stillAt(a file.Attr) func(file.Ino) bool {
	if n := f.open(a.Ino); n != nil {
		n.activity.calm(n.dirtySince)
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
	if p := n.pages.Conn(f); p != nil && p.NeedsCheck() {
		return false
	}
	for h := range n.cachedHandles {
		if h.view == f && !h.readsUnchecked() {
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
	return s.rights.Restricted(who) || who.Via != nil && who.Via.Login != 0
}
