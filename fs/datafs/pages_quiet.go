package datafs

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/datafs/internal/pagecache"
	"missingos/fs/datafs/internal/request"
	"missingos/srv/dc/file"
)

// A quiet handle is a cached handle of a small file, whose open asks for no claim (docs/design/mount.md#pages). The
// file's lease stands for the claim until one of these happens:
//
//	the lease is revoked          sizeKeeper.Revoked claims before it acknowledges, so the change recalls that claim
//	this node changes the file    sizeKeeper.Changing claims first, since the lease may end without a revocation
//	the lease stream ends         sizeKeeper.RevokedAll has Reclaim claim, before a new leader lets changes go on
//	the file is open at a look    tendPages has keepClaims claim, which covers a lease that has expired
//
// From then on it is a cached handle like any other, as it is for the next daemon. A lease that was evicted from this
// node's memory is still revoked.

// maxQuietHandles bounds those of one connection, since each that stays open costs a claim at every change of leader.
const maxQuietHandles = 256

// quietReaders is a connection's part in that.
type quietReaders struct {
	scans   pagecache.Scans
	handles atomic.Int32
}

// handleScan is a handle's part.
type handleScan struct {
	scans     bool          // see isScan
	scannedAt time.Duration // by uptime
}

func (s *shared) uptime() time.Duration { return time.Since(s.started) }

// isScan tells whether an open belongs to a scan of quiet small files. A file's second such open gives a quiet handle.
// Each change waits for the pages of that handle, so all this only picks files that will be closed before they change.
func (f *FS) isScan(by *request.Opener, flags uint32, a file.Attr) bool {
	q := &f.pages.quiet
	switch {
	case !f.cfg.QuietPages || f.claims == nil || !f.mapsDirect.Load() || f.unknownReaders:
		return false
	case flags&unix.O_ACCMODE != unix.O_RDONLY || !f.mayUsePages(by, flags):
		return false
	case a.Size == 0 || a.Size >= kernelcache.KeptPagesFrom || !kernelcache.Quiet(a, time.Now()):
		return false
	case !q.scans.Has(by.Header().Pid, f.uptime()) || q.handles.Load() >= maxQuietHandles:
		return false
	}
	// Changes would wait for the other handles too, for as long as those are open.
	if n := f.open(a.Ino); n != nil && (!n.quiet.Load() || n.paging.Load()) {
		return false
	}
	return f.isLeased(a) && f.unchanging(a.Ino) && !f.hasWriteback(a.Ino) &&
		f.kernel.HasRoomForPages(a) && f.canRecord() && f.canDropPages()
}

func (f *FS) isLeased(a file.Attr) bool {
	leased, left := f.cfg.Service.Leased(a.Ino)
	return left > 0 && leased.Version == a.Version
}

func (h *handle) isQuiet() bool { return h.scans && h.isCached() }

// beginScan comes before the first request on a handle for which isScan was true.
func (h *handle) beginScan() {
	h.scans, h.scannedAt = true, h.view.uptime()
	if h.isQuiet() {
		h.inode.quiet.Store(true)
		h.view.pages.quiet.handles.Add(1)
	}
}

// noteClose follows the last request on any handle.
func (q *quietReaders) noteClose(h *handle) {
	if h.writable || !h.view.cfg.QuietPages {
		return
	}
	now := h.view.uptime()
	q.scans.Closed(h.opener(), now)
	if h.isQuiet() {
		q.handles.Add(-1)
	}
	if h.scans && now-h.scannedAt > reclaimLook { // the file is one that programs hold open
		h.view.kernel.ForgetPages(h.inode.ino)
	}
}

// restsOnLease tells that the handle's pages need no claim yet. A revocation ends the lease before it looks at
// inode.quiet, which is set before this looks at the lease. So one of them sees the other.
func (h *handle) restsOnLease() bool { return h.isQuiet() && h.view.isLeased(h.inode.attr()) }

// endQuiet has the pages of quiet handles need the claim from now on. It tells whether the file has had such handles.
func (n *inode) endQuiet() bool {
	if !n.quiet.Load() {
		return false
	}
	n.beginPaging()
	return true
}

// claimQuiet is for a revocation. If the claim does not come in time, the change will not wait for the pages, so they
// go now.
func (n *inode) claimQuiet() {
	if !n.claimSoon() {
		ctx, cancel := context.WithTimeout(n.fs.life, claimWithin)
		defer cancel()
		n.cutOff.Store(true)
		n.awaitEach(ctx, nil, n.pages.WithPages(), n.dropPages)
	}
	n.fs.async.Go(n.followChange) // not every revocation is followed by a recall
}

// Changing implements file.Keeper.
func (k sizeKeeper) Changing(ctx context.Context, inos []file.Ino) {
	k.Keeper.Changing(ctx, inos)
	if !k.fs.cfg.QuietPages {
		return
	}
	for _, ino := range inos {
		if n := k.fs.open(ino); n != nil && n.endQuiet() && n.lacksCacheClaim() {
			n.claimSoon() // otherwise keepClaims does
		}
	}
}

// RevokedAll implements file.Keeper.
func (k sizeKeeper) RevokedAll() {
	k.Keeper.RevokedAll()
	for _, n := range k.fs.openInodes() {
		n.endQuiet()
	}
}
