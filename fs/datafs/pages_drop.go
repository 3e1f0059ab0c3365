package datafs

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/datafs/internal/pagecache"
	"missingos/fs/internal/caller"
	"missingos/srv/dc"
)

const (
	// dropWithin is how long a change waits for a kernel to drop its pages, if that drop may be waiting for the change.
	dropWithin = time.Second
	// heldPageWait takes its place for a write that may itself hold one of those pages.
	heldPageWait = 2 * time.Millisecond
)

// afterChange comes before a change returns. by is the connection that has made it, or nil.
func (n *inode) afterChange(ctx context.Context, by *connPages) {
	if by != nil {
		n.updateOwn(ctx, by)
	}
	n.updateOthers(ctx, by)
}

// updateOwn is afterChange for by alone.
func (n *inode) updateOwn(ctx context.Context, by *connPages) {
	if by.LacksOwnChange() {
		n.awaitEach(ctx, nil, []*connPages{by}, n.catchUp)
	}
}

// updateOthers is afterChange for all connections but by, whose caller may hold pages.
func (n *inode) updateOthers(ctx context.Context, by *connPages) {
	n.awaitEach(ctx, by, n.pages.Outdated(by), n.catchUp)
	n.updateSizes(ctx, by, pagecache.ForWrites)
}

// collectStores has all connections but by, which may be nil, write back what they have stored through mappings. It
// tells whether they have.
func (n *inode) collectStores(ctx context.Context, by *connPages) bool {
	return n.awaitEach(ctx, by, n.pages.WithStores(by), n.dropPages)
}

// awaitStores is collectStores for a caller that holds no page, and so can wait for as long as ctx lasts.
func (n *inode) awaitStores(ctx context.Context, by *connPages) error {
	for _, p := range n.pages.WithStores(by) {
		select {
		case <-n.inBackground(p, n.dropPages): // it fails early only if the connection is gone
		case <-ctx.Done():
		}
		if err := dropError(n.ino, ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

// followChange has the kernels take in another node's change: they learn the size, and drop their pages.
func (n *inode) followChange(ctx context.Context) {
	later := n.claiming.Load() == 0 // else the change was published because a write of this node comes after it
	// No page is written back during a truncation, which may be waiting for the node that has made the change.
	ctx, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()
	defer time.AfterFunc(grantLag, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		if n.writes.IsTruncating() {
			stopWaiting()
		}
	}).Stop()
	follow := func(ctx context.Context, p *connPages) error {
		if later {
			defer n.pages.FollowRemote()()
		}
		if err := n.refresh(ctx); err != nil {
			return err
		}
		if p.LacksVersion() && keptCurrent(p) {
			n.pages.Share()
		}
		return n.catchUp(ctx, p)
	}
	// Without a writer no write holds a page. Then only the leader limits the wait, to the length of a lease.
	safe := func(waited time.Duration) bool { return waited < dropWithin || !n.pages.HasWriters() }
	n.awaitEachWhile(ctx, nil, n.pages.Conns(), follow, safe)
}

// awaitEach calls drop for each connection at once, and tells whether all have succeeded. It waits only as long as that
// is safe; then the drops go on alone. A drop waits for a write that holds a page, and that write may be waiting for
// the caller: through another node that has the claim, or because the caller is a write of by that holds a page too.
func (n *inode) awaitEach(
	ctx context.Context, by *connPages, conns []*connPages, drop func(context.Context, *connPages) error,
) (succeeded bool) {
	return n.awaitEachWhile(ctx, by, conns, drop, func(waited time.Duration) bool { return waited < dropWithin })
}

// awaitEachWhile is awaitEach with another limit than dropWithin.
func (n *inode) awaitEachWhile(
	ctx context.Context, by *connPages, conns []*connPages, drop func(context.Context, *connPages) error,
	safe func(waited time.Duration) bool,
) (succeeded bool) {
	if len(conns) == 0 {
		return true
	}
	outcomes := make([]<-chan error, len(conns))
	for i, p := range conns {
		outcomes[i] = n.inBackground(p, drop)
	}
	look, began := time.NewTicker(claimLook), time.Now()
	defer look.Stop()
	await := func(p *connPages, outcome <-chan error) bool {
		for n.claiming.Load() == 0 && safe(time.Since(began)) && ctx.Err() == nil {
			select {
			case err := <-outcome:
				return err == nil
			case <-look.C:
			}
			if by != nil && by.MayHoldPage() && p.MayHoldPage() && time.Since(began) > heldPageWait {
				break
			}
		}
		return false
	}
	succeeded = true
	for i, p := range conns {
		succeeded = await(p, outcomes[i]) && succeeded
	}
	return succeeded
}

func (n *inode) inBackground(p *connPages, drop func(context.Context, *connPages) error) <-chan error {
	outcome := make(chan error, 1)
	n.fs.async.Go(func(ctx context.Context) {
		err := drop(ctx, p)
		if err != nil {
			n.fs.cfg.Log.Debug("cannot drop the kernel's cached pages", "inode", uint64(n.ino), "err", err)
		}
		outcome <- err
	})
	return outcome
}

// catchUpLater is for callers that cannot wait. It leaves out a connection that is busy with a drop, since tendPages
// looks again.
func (n *inode) catchUpLater(conns ...*connPages) {
	for _, p := range conns {
		if len(p.Turn) == 0 {
			n.inBackground(p, n.catchUp)
		}
	}
}

// keptCurrent tells whether a connection is told of changes. For a task that takes a process, so it begins with the
// task's first page.
func keptCurrent(p *connPages) bool {
	return !p.Key.guest || (p.Follows() || p.HasCached()) && p.Key.reachesPages()
}

// catchUp has the kernel drop its pages if they or its size may lack a change. Callers that wait at the same time share
// one drop.
func (n *inode) catchUp(ctx context.Context, p *connPages) error {
	wanted := p.Present()
	return n.dropUnless(ctx, p, func() bool { return p.Has(wanted) || !keptCurrent(p) })
}

// dropPages has the kernel write back the file's dirty pages, and drop all of them.
func (n *inode) dropPages(ctx context.Context, p *connPages) error {
	wanted := p.Fills()
	return n.dropUnless(ctx, p, func() bool { return p.HasDropped(wanted) })
}

// dropUnless drops the pages until the kernel could be told the attributes too.
func (n *inode) dropUnless(ctx context.Context, p *connPages, needless func() bool) error {
	if needless() || p.Key.member(n.ino).lacksTurn() {
		return nil
	}
	select {
	case p.Turn <- struct{}{}:
		defer func() { <-p.Turn }()
	case <-ctx.Done():
		return dropError(n.ino, ctx.Err())
	}
	if needless() || p.Key.member(n.ino).lacksTurn() {
		return nil
	}
	defer n.recordPages()
	for {
		if n.fs.suspended.Load() {
			return dc.Errorf(dc.Unavailable, "", n.ino.String(), "the mount is left to the next daemon")
		}
		drop := p.BeginDrop()
		err := p.Key.dropPagesOf(ctx, n.ino)
		if err == nil {
			if readers, wait := p.Dropped(drop); wait {
				err = n.awaitReaders(ctx, p, readers)
			}
		}
		if again := p.EndDrop(drop, err == nil); !again {
			return err
		}
	}
}

// awaitReaders follows a drop. A thread does not sleep between taking a page and looking at the size, and as for
// lookups it is assumed to get a processor within kernelcache.KeptMost. While the kernel has the attributes cached,
// any thread may be reading.
func (n *inode) awaitReaders(ctx context.Context, p *connPages, readers map[uint32]time.Time) error {
	unseen := p.Key.kernel.LastPromised(n.ino)
	pollUntil(ctx, kernelcache.KeptMost, func() bool {
		maps.DeleteFunc(readers, func(thread uint32, at time.Time) bool {
			return time.Since(at) > kernelcache.KeptMost || !mayBeRunning(thread)
		})
		return !p.HasCached() || len(readers) == 0 && time.Since(unseen) > kernelcache.KeptMost
	})
	if n.quiet.Load() && p.HasCached() {
		p.Key.pages.quiet.scans.Mispredicted(n.fs.uptime())
	}
	return dropError(n.ino, ctx.Err())
}

// mayBeRunning is false for a thread that has ended or waits interruptibly. Those of other pid namespaces are all 0.
func mayBeRunning(thread uint32) bool {
	return thread == 0 || caller.Running(thread) == caller.Yes
}

// dropAllPages is dropPages for all connections.
func (n *inode) dropAllPages(ctx context.Context) (err error) {
	for _, p := range n.pages.WithPages() {
		err = cmp.Or(err, n.dropPages(ctx, p))
	}
	return err
}

// tendPages runs every reclaimLook for the open files. It repeats the drops that nobody waits for, and drops the pages
// of files whose claim stays lost: this node would not hear of a change, and splice(2) asks nobody. Files that a
// process has mapped keep theirs, or programs would fault on their libraries during an outage.
func (f *FS) tendPages(files []*inode) {
	f.tendSizes(files)
	var unclaimed []*inode
	for _, n := range files {
		n.endQuiet()
		n.catchUpLater(n.pages.LackingWrites()...)
		n.tendWaiters()
		n.tendStores()
		n.tendReservation()
		if n.staysUnclaimed() && canInspect(n.pagedBy.Load()) {
			unclaimed = append(unclaimed, n)
		}
	}
	if len(unclaimed) == 0 {
		return
	}
	f.async.Go(func(ctx context.Context) {
		mapped, err := mappedFiles(ctx, false)
		for _, n := range unclaimed {
			isMapped := func(p *connPages) bool { return mapped.through(p.Key, n.ino) }
			if err != nil {
				n.unclaimed.Store(0) // so that it is looked at again
			} else if !slices.ContainsFunc(n.pages.Conns(), isMapped) {
				n.cutOff.Store(true)
				_ = n.dropAllPages(ctx) // they go at the latest when the claim is back
			}
		}
	})
}
