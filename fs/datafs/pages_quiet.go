package datafs

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/datafs/internal/pagecache"
	"missingos/fs/datafs/internal/request"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// A quiet handle is a cached handle of a small file, whose open asks for no claim (docs/design/mount.md#pages). The
// file's lease stands for the claim until one of these happens:
//
//	the lease is revoked          sizeKeeper.Revoked claims before it acknowledges, so the change recalls that claim
//	this node changes the file    sizeKeeper.Changing claims first, since the lease may end without a revocation
//	the lease stream ends         sizeKeeper.RevokedAll has Reclaim claim, before a new leader lets changes go on
//	another stream replaces it    claimHolder.ClaimLeased claims first, since the same leader does not wait for Reclaim
//	the file is open at a look    tendPages has keepClaims claim, which covers a lease that has expired
//
// From then on it is a cached handle like any other, as it is for the next daemon. A lease that was evicted from this
// node's memory is still revoked.

const (
	// maxQuietHandles bounds those of one connection, since each that stays open costs claims at every change of leader.
	maxQuietHandles = 256
	// pausedAfter is how long a revocation waits for a claim or a drop. It is the length of a lease, after which the
	// change would go on if the daemon were paused.
	pausedAfter = 2 * time.Second
)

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

// claimQuiet is for a revocation. It returns when the change will recall a claim, or the pages are gone.
//
// Either may have to wait for the acknowledgement: the claim if the file is being delegated or moved, and the drop if
// it meets a read that asks the leader. So the claim is still awaited during the drop.
func (n *inode) claimQuiet() {
	defer n.fs.async.Go(n.followChange) // not every revocation is followed by a recall
	ctx, done := context.WithTimeout(n.fs.life, pausedAfter)
	defer done()
	var dropping sync.WaitGroup
	defer dropping.Wait()
	dropping.Go(func() {
		if retry.Sleep(ctx, claimWithin) && n.dropUnclaimed(ctx) {
			done()
		}
	})
	if n.claimCache(ctx) {
		done()
	}
}

// dropUnclaimed tells whether the old pages are gone. New ones then come from the leader.
func (n *inode) dropUnclaimed(ctx context.Context) bool {
	n.cutOff.Store(true)
	gone := true
	for _, p := range n.pages.Conns() {
		select {
		case err := <-n.inBackground(p, n.dropPages):
			gone = gone && err == nil
		case <-ctx.Done():
			return false
		}
	}
	return gone
}

// hasLostQuietPages tells that neither a claim nor a lease may cover the next pages.
func (n *inode) hasLostQuietPages() bool { return n.quiet.Load() && n.cutOff.Load() }

// ClaimLeased is called before a lease stream is replaced, with what claims a file for the old one.
func (c claimHolder) ClaimLeased(ctx context.Context, claim func(context.Context, file.Ino)) {
	var claiming errgroup.Group
	claiming.SetLimit(reclaimWorkers)
	for _, n := range c.fs.openInodes() {
		if n.endQuiet() {
			ctx, _ := n.asUser(ctx)
			claiming.Go(func() error { claim(ctx, n.ino); return nil })
		}
	}
	_ = claiming.Wait()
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
