package datafs

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// This file brings what was stored to a mapping under a lock to the file's next user
// (docs/design/mount.md#stores-under-a-lock). Package pagecache says when that may be postponed.

const (
	// postponeClaims are what a node needs for that. Another node recalls the first to read, and the second to write.
	postponeClaims = file.ClaimStores | file.ClaimBuffer
	// The node also locks storesByte meanwhile. That note outlasts elections, moves and short outages, unlike a claim.
	storesByte = reservedByte + 2
)

// inodeStores is an inode's part in that.
type inodeStores struct {
	noting       chan struct{} // holds a token while the note is taken, or the stores are handed over
	handingLater atomic.Bool   // see recallStoresLater

	// No other node had a note when this one last looked, and none can get one under these claims.
	checkedLocks  atomic.Bool   // file.ClaimLocks
	checkedBuffer atomic.Uint64 // that grant of file.ClaimBuffer
}

func (n *inode) storesNote() file.Lock {
	return file.Lock{Ino: n.ino, Owner: storesByte, Start: storesByte, End: storesByte}
}

// releaseStores comes before a thread gives up bytes of l. FUSE reports neither a mapping nor a store, so any pages of
// a file that is open for reading and writing may have some.
func (h *handle) releaseStores(ctx context.Context, thread uint32, l file.Lock) error {
	f, n := h.view, h.inode
	exclusive := func(held file.Lock) bool { return held.Exclusive && held.SameHolder(l) && held.Overlaps(l) }
	if !h.pages.MayHaveStores() || !f.reachesPages() || f.member(n.ino) != nil ||
		!slices.ContainsFunc(f.heldLocks(n.ino), exclusive) {
		return nil
	}
	// The cheapest comes first: a node that has the claim postpones without a request.
	modes, _, _ := n.claimed()
	claimed := modes&file.ClaimStores != 0
	if claimed && h.postponeStores(ctx) || h.lacksMapping(ctx, thread, l) || !claimed && h.postponeStores(ctx) {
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
	ctx, cancel := context.WithTimeout(ctx, dropWithin)
	defer cancel()
	if err := f.claims.Claim(ctx, n.ino, file.ClaimStores, false); err != nil {
		n.pages.Contended(time.Now())
		return false
	}
	select {
	case n.noting <- struct{}{}:
		defer func() { <-n.noting }()
	case <-ctx.Done():
		return false
	}
	_, grant, _ := n.claimed()
	if !h.pages.Postpone(time.Now(), grant) {
		return false
	}
	if err := f.cfg.Service.Lock(ctx, n.storesNote(), false); err != nil {
		n.pages.Contended(time.Now())
		return false
	}
	return n.coversStores(grant) && !f.restarting.Load()
}

// coversStores tells that the file's next user would ask for stores that were postponed under a grant.
func (n *inode) coversStores(grant uint64) bool {
	modes, present, _ := n.claimed()
	return modes&postponeClaims == postponeClaims && present == grant && n.fs.cfg.Service.Holds(n.storesNote())
}

// awaitPostponed follows the grant of a lock and a refresh. It waits until no other node has postponed stores, or that
// node has lost its locks. The refresh asks only once, and only a node that still has its claim.
func (n *inode) awaitPostponed(ctx context.Context) error {
	f := n.fs
	modes, grant, ok := n.claimed()
	writes := modes&file.ClaimBuffer != 0
	switch {
	case !ok || n.attr().Size == 0 || f.cfg.Formats.Check(dc.Format016) != nil:
		return nil
	case modes&file.ClaimLocks != 0 && n.checkedLocks.Load(), writes && n.checkedBuffer.Load() == grant:
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()

	// A writer that is alone keeps its first grant, and needs no other claim.
	byBuffer := writes && n.checkedBuffer.Load() == 0
	if !byBuffer {
		n.checkedLocks.Store(false)
		if err := f.claims.Claim(ctx, n.ino, file.ClaimLocks, false); err != nil {
			return err
		}
	}

	// The note's holder hears of each question.
	question := n.storesNote()
	question.Exclusive = true
	for pause := (retry.Backoff{First: time.Millisecond, Max: 100 * time.Millisecond}); ; {
		_, found, err := f.cfg.Service.Conflict(ctx, question)
		if err != nil {
			return err
		}
		if !found {
			break
		}
		if !pause.Wait(ctx) {
			return dc.Errorf(dc.KindOf(ctx.Err()), "lock", n.ino.String(),
				"waiting for another node to publish what it has stored to the file (is the cluster full?): %w",
				ctx.Err())
		}
	}
	if err := n.refresh(ctx); err != nil {
		return err
	}
	if byBuffer {
		n.checkedBuffer.Store(grant)
	} else {
		n.checkedLocks.Store(true)
	}
	return nil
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
	if n.pages.Postponed() == 0 {
		return nil
	}
	select {
	case n.noting <- struct{}{}:
		defer func() { <-n.noting }()
	case <-ctx.Done():
		return dropError(n.ino, ctx.Err())
	}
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
	if err != nil && !(errors.Is(err, dc.NoSpace) && n.dropRefused(ctx, err)) {
		return err
	}
	return n.fs.cfg.Service.Unlock(ctx, n.storesNote())
}

// closeStores follows the end of a handle. The last one that could map the file has left no stores in the kernel, and
// its release has published them or reported their loss.
func (n *inode) closeStores(ctx context.Context) {
	if n.pages.Postponed() == 0 || n.pages.Mappable() {
		return
	}
	n.noting <- struct{}{} // whoever has it is done within dc.OpTimeout
	defer func() { <-n.noting }()
	if !n.pages.Mappable() && n.pages.BeginHandOver() {
		_ = n.fs.cfg.Service.Unlock(ctx, n.storesNote()) // it fails only for a part of a range
		n.pages.EndHandOver(true)
	}
}

// tendStores runs every reclaimLook. Without the claims, a reader on another node would not ask for the stores.
func (n *inode) tendStores() {
	if grant := n.pages.Postponed(); grant != 0 && !n.coversStores(grant) {
		n.recallStoresLater()
	}
}

// recallStoresLater does not block. After a failure, the next look or question brings another try.
func (n *inode) recallStoresLater() {
	if n.handingLater.Swap(true) {
		return
	}
	n.fs.async.Go(func(ctx context.Context) {
		defer n.handingLater.Store(false)
		n.pages.Contended(time.Now())
		_ = n.handOverStores(ctx)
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
