package datafs

import (
	"context"
	"sync"
	"time"

	"missingos/fs/datafs/internal/pagecache"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// This file brings new sizes to the connections that can read a file and have no pages of it
// (docs/design/mount.md#sizes).

const (
	// claimWithin is how long a revocation waits for claims. One that is due to a delegation gets none before it ends.
	claimWithin = 250 * time.Millisecond
	// askSizesFor is how much of each reclaimLook may be spent on asking for the sizes of files without a lease.
	askSizesFor = reclaimLook / 4
)

// sizeKeeper claims an open file when its lease is revoked, so that an open needs no claim. The change that revokes the
// lease finds that claim, and recalls it before it returns.
type sizeKeeper struct {
	file.Keeper
	fs *FS
}

// Revoked implements file.Keeper.
func (k sizeKeeper) Revoked(inos []file.Ino) {
	k.Keeper.Revoked(inos)
	var claiming sync.WaitGroup
	defer claiming.Wait()
	for _, ino := range inos {
		n := k.fs.open(ino)
		switch {
		case n == nil:
		case n.endQuiet() && n.lacksCacheClaim():
			claiming.Go(n.claimQuiet)
		case n.pages.AwaitsResize() && n.lacksCacheClaim():
			claiming.Go(func() { n.claimSoon() }) // otherwise tendSizes finds the change
		}
	}
}

func (n *inode) lacksCacheClaim() bool {
	modes, _, ok := n.claimed()
	return ok && modes&file.ClaimCache == 0
}

// claimSoon tells whether it has got file.ClaimCache within claimWithin.
func (n *inode) claimSoon() bool {
	ctx, cancel := context.WithTimeout(n.fs.life, claimWithin)
	defer cancel()
	return n.claimCache(ctx)
}

func (n *inode) claimCache(ctx context.Context) bool {
	ctx, _ = n.asUser(ctx)
	return n.fs.claims.Claim(ctx, n.ino, file.ClaimCache, true) == nil
}

// followResize answers the recall of that claim.
func (n *inode) followResize(ctx context.Context) {
	if n.pages.AwaitsResize() && n.pages.Spend(pagecache.ForCommits) && n.askSize(ctx) {
		n.awaitEach(ctx, nil, n.pages.LackingSize(nil), n.tellSize)
	}
}

// askSize tells whether it has learned the published size. Unlike refresh, it waits for no commit of this node.
func (n *inode) askSize(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, dropWithin)
	defer cancel()
	ctx, _ = n.asUser(ctx)
	a, err := n.fs.cfg.Service.Stat(ctx, n.ino, 0)
	if err == nil {
		n.saw(a)
	}
	return err == nil
}

// updateSizes comes before a change of this node returns. by is the connection that has made it, or nil.
func (n *inode) updateSizes(ctx context.Context, by *connPages, budget pagecache.Budget) {
	if conns := n.pages.LackingSize(by); len(conns) > 0 && n.pages.Spend(budget) {
		n.awaitEach(ctx, by, conns, n.tellSize)
	}
}

func (n *inode) tellSize(ctx context.Context, p *connPages) error {
	return n.dropUnless(ctx, p, func() bool { return !p.LacksSize() && !p.Outdated() || !p.Key.reachesPages() })
}

// tendSizes runs every reclaimLook for the open files. It brings the sizes that no change has waited for, and gets
// back the leases through which the next change is heard of.
func (f *FS) tendSizes(files []*inode) {
	var unleased []*inode
	for _, n := range files {
		if n.unloaded.Load() {
			continue
		}
		last := n.attr()
		n.pages.BeginPeriod(f.started.Sub(timeOf(last.Ctime)) < dc.JobRestartLease)
		n.tellSizesLater()
		if !n.pages.AwaitsResize() {
			continue
		}
		if a, left := f.cfg.Service.Leased(n.ino); left <= 0 && !n.buffersAlone() {
			unleased = append(unleased, n)
		} else if a.Version > last.Version {
			n.saw(a)
			n.tellSizesLater()
		}
	}
	if len(unleased) == 0 || !f.askingSizes.CompareAndSwap(false, true) {
		return
	}
	f.done.Go(func() {
		defer f.askingSizes.Store(false)
		began := time.Now()
		for _, n := range unleased {
			if time.Since(began) < askSizesFor && n.askSize(f.life) {
				n.tellSizesLater()
				n.askWriteback(f.life)
			}
		}
	})
}

func (n *inode) tellSizesLater() {
	for _, p := range n.pages.LackingSize(nil) {
		if len(p.Turn) == 0 {
			n.inBackground(p, n.tellSize)
		}
	}
}

// noteWriteback finds out from memory whether the file has write-back. The lookups of an open have just leased the
// directories above it.
func (n *inode) noteWriteback() { n.pages.SetWriteback(n.fs.hasWriteback(n.ino)) }

func (f *FS) hasWriteback(ino file.Ino) bool {
	top, _ := file.WritebackOrigin(ino, func(ino file.Ino) (file.Attr, error) {
		a, _ := f.cfg.Service.Leased(ino)
		return a, nil
	})
	return top.Settings.Writeback == file.On
}

// askWriteback finds that out from the leaders.
func (n *inode) askWriteback(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, dropWithin)
	defer cancel()
	ctx, _ = n.asUser(ctx)
	stat := func(ino file.Ino) (file.Attr, error) { return n.fs.cfg.Service.Stat(ctx, ino, 0) }
	if top, err := file.WritebackOrigin(n.ino, stat); err == nil {
		n.pages.SetWriteback(top.Settings.Writeback == file.On)
	}
}
