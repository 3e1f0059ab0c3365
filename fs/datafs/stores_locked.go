package datafs

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// This file brings what was stored to a mapping under a lock to the file's next user
// (docs/design/mount.md#stores-under-a-lock). Package pagecache says when that may be postponed.

// postponeClaims are what a node needs for that. Another node recalls the first to read, and the second to write.
const postponeClaims = file.ClaimStores | file.ClaimBuffer

// releaseStores comes before a thread gives up bytes of l. FUSE reports neither a mapping nor a store, so any pages of
// a file that is open for reading and writing may have some.
func (h *handle) releaseStores(ctx context.Context, thread uint32, l file.Lock) error {
	f, n := h.view, h.inode
	exclusive := func(held file.Lock) bool { return held.Exclusive && held.SameHolder(l) && held.Overlaps(l) }
	if !h.pages.MayHaveStores() || !f.reachesPages() || f.member(n.ino) != nil ||
		!slices.ContainsFunc(f.heldLocks(n.ino), exclusive) {
		return nil
	}
	if h.postponeStores(ctx) || h.lacksMapping(ctx, thread, l) {
		return nil
	}
	err := n.dropPages(ctx, h.pages)
	if err == nil {
		return nil
	}
	// A drop needs a leader, without which a program that maps nothing can still unlock.
	if maps, known := mapsShared(context.WithoutCancel(ctx), thread, n.ino, false); known && !maps {
		return nil
	}
	return err
}

// postponeStores tells whether the stores can stay in the kernel, because whoever uses the file next will ask for them.
func (h *handle) postponeStores(ctx context.Context) bool {
	f, n := h.view, h.inode
	if f.restarting.Load() || f.stopping.Load() || f.cfg.Formats.Check(dc.Format016) != nil {
		return false
	}
	modes, _, ok := n.claimed()
	if !ok || modes&file.ClaimBuffer == 0 || !h.pages.MayPostpone(time.Now()) {
		return false
	}
	if modes&file.ClaimStores == 0 {
		ctx, cancel := context.WithTimeout(ctx, dropWithin)
		defer cancel()
		if err := f.claims.Claim(ctx, n.ino, file.ClaimStores, false); err != nil {
			n.pages.Contended(time.Now())
			return false
		}
	}
	_, grant, _ := n.claimed()
	if !h.pages.Postpone(time.Now(), grant) {
		return false
	}
	modes, present, _ := n.claimed()
	return modes&postponeClaims == postponeClaims && present == grant && !f.restarting.Load()
}

// claimLocks follows the grant of a lock and a refresh. It has another node publish the stores that it has postponed.
// The refresh does not insist on that, and a new leader may not know of them yet.
func (n *inode) claimLocks(ctx context.Context) error {
	modes, _, ok := n.claimed()
	if !ok || modes&file.ClaimLocks != 0 || n.attr().Size == 0 || n.fs.cfg.Formats.Check(dc.Format016) != nil {
		return nil
	}
	// A writer has recalled such stores already. If they could not be published, it has got no lease.
	if _, left := n.fs.cfg.Service.Leased(n.ino); modes&file.ClaimBuffer != 0 && left > 0 {
		return nil
	}
	if err := n.fs.claims.Claim(ctx, n.ino, file.ClaimLocks, false); err != nil {
		return err
	}
	return n.refresh(ctx)
}

// recallStores answers another node that wants to read or write the file. If it fails, the node keeps file.ClaimStores.
func (n *inode) recallStores(ctx context.Context) {
	n.pages.Contended(time.Now())
	if err := n.handOverStores(ctx); err != nil {
		n.fs.cfg.Log.Warn("stores to a mapping could not be published yet", "inode", uint64(n.ino), "err", err)
	}
	n.pages.Contended(time.Now())
}

// handOverStores publishes the stores that unlocks have postponed.
func (n *inode) handOverStores(ctx context.Context) (err error) {
	if !n.pages.BeginHandOver() {
		return nil
	}
	defer func() { n.pages.EndHandOver(err == nil) }()
	for _, p := range n.pages.WithStores(nil) {
		if err := n.dropPages(ctx, p); err != nil {
			return err
		}
	}
	err = n.handOver(ctx)
	if errors.Is(err, dc.NoSpace) && n.dropRefused(ctx, err) {
		return nil
	}
	return err
}

// recallAllStores is recallStores for all files that have some.
func (f *FS) recallAllStores(ctx context.Context) {
	f.mu.Lock()
	open := slices.Collect(maps.Values(f.inodes))
	f.mu.Unlock()
	for _, n := range open {
		if n.pages.Postponed() != 0 {
			n.recallStores(ctx)
		}
	}
}

// tendStores runs every reclaimLook. Without the claims, a reader on another node would not ask for the stores.
func (n *inode) tendStores() {
	grant := n.pages.Postponed()
	if grant == 0 {
		return
	}
	modes, present, _ := n.claimed()
	if modes&postponeClaims == postponeClaims && present == grant || n.tendingStores.Swap(true) {
		return
	}
	n.fs.blocks.background(func(ctx context.Context) {
		defer n.tendingStores.Store(false)
		_ = n.handOverStores(ctx) // the next look tries again
	})
}

// checkPostponed comes before pages are written back. If another node has changed the file without the postponed
// stores, it has had the lock as if their holder had died. That holder then loses the file, as with a lost lock.
func (h *handle) checkPostponed(ctx context.Context) error {
	n := h.inode
	grant, postponed := n.bufferClaim().Grant, n.pages.Postponed()
	if postponed == 0 || postponed == grant {
		return nil
	}
	if err := n.refresh(ctx); err != nil {
		return err
	}
	n.mu.Lock()
	if h.pages.Overrun(grant) && !n.writes.Own(&n.last) {
		n.writes.Forfeit()
	}
	n.mu.Unlock()
	_, err := h.guard(ctx)
	return err
}
