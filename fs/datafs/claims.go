package datafs

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/request"
	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

const (
	// releaseLag is how long a file that seems busy is watched before that is believed: the kernel reports the last
	// close of a file, and the end of a program, only after the fact.
	releaseLag = 250 * time.Millisecond
	// grantLag is how long a recall waits for the write that the claim was granted for.
	grantLag = 100 * time.Millisecond
	// A node that is in the middle of a burst of writes keeps file.ClaimBuffer for up to writeTurn after a recall.
	// The burst is over after a pause of writePause.
	writeTurn, writePause = 50 * time.Millisecond, 2 * time.Millisecond
	claimLook             = time.Millisecond       // how often those are looked for
	reclaimLook           = 400 * time.Millisecond // well within the lease for which a new leader waits
	reclaimWorkers        = 16
)

// Claims orders this node's use of files with that of other nodes; see [file.Claim]. client.Data is one. With a
// [Service] that is not, writes take effect in the order in which they are published, and no file is busy.
type Claims interface {
	Claim(ctx context.Context, ino file.Ino, want file.Claim, reclaim bool) error
	Claimed(ino file.Ino) (modes file.Claim, buffer uint64, err error)
	SetClaimHolder(h file.ClaimHolder)
}

// inodeClaims is an inode's part in claims.
type inodeClaims struct {
	inUse     atomic.Uint32 // a file.Claim: what users and paging need
	claiming  atomic.Int32  // calls that wait for file.ClaimBuffer, or have just been granted it
	paging    atomic.Bool   // a kernel that follows changes has pages of the file
	quiet     atomic.Bool   // it has had a quiet handle, whose pages rest on the lease until paging is set
	unclaimed atomic.Int32  // for how many looks in a row those pages have lacked their claim
	cutOff    atomic.Bool   // they are dropped for that, and each read asks the leader

	pagedBy atomic.Pointer[request.Opener] // for whom the kernel has read pages last

	// Under inode.mu.
	users map[*handle]bool // handles that write or execute, and whether their claims have been granted
}

// claimHolder answers recalls.
type claimHolder struct{ fs *FS }

var _ file.ClaimHolder = claimHolder{}

// claimed is [Claims.Claimed]; ok is false while there are no claims.
func (n *inode) claimed() (modes file.Claim, buffer uint64, ok bool) {
	if n.fs.claims == nil {
		return 0, 0, false
	}
	modes, buffer, err := n.fs.claims.Claimed(n.ino)
	return modes, buffer, err == nil
}

// claimsFor gives the claims that an open with flags needs for as long as its handle lasts.
func (f *FS) claimsFor(flags uint32) file.Claim {
	switch {
	case flags&request.OpenExec != 0:
		return file.ClaimExec
	case flags&unix.O_ACCMODE == unix.O_RDONLY:
		return 0
	case f.guest && f.fence.IsZero(): // its writes bypass the pages
		return file.ClaimWrite
	}
	return file.ClaimWrite | file.ClaimCache
}

// claim gets a new handle its claims. One that can write also gets file.ClaimBuffer, so it starts out with everything
// that other nodes have written. made says that the open has made the file.
func (h *handle) claim(ctx context.Context, made bool) error {
	n := h.inode
	if h.claims == 0 {
		return nil
	}
	n.use(h, false)
	if err := n.busyHere(ctx, h.view, h.claims); err != nil {
		return err
	}
	var err error
	switch modes, buffer, ok := n.claimed(); {
	case !ok:
	case !h.writable:
		err = n.fs.claims.Claim(ctx, n.ino, h.claims, false)
	case made && (h.claims|file.ClaimBuffer)&^modes == 0:
		n.mu.Lock()
		n.writes.Created(writes.Claim{Grant: buffer})
		n.mu.Unlock()
	default:
		n.claiming.Add(1)
		err = n.claimBuffer(ctx, h.claims)
		n.claiming.Add(-1)
	}
	if err != nil && dc.KindOf(err) != dc.Unsupported {
		return err
	}
	n.use(h, true)
	if modes, _, ok := n.claimed(); ok && err == nil && modes&h.claims != h.claims {
		// The leader has changed since the grant, and Reclaim may have passed this handle over.
		_ = n.fs.reclaim(ctx, []*inode{n}) // keepClaims tries again
	}
	return nil
}

// use notes a handle that needs claims, and whether it has them; unuse notes its end.
func (n *inode) use(h *handle, granted bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.users == nil {
		n.users = map[*handle]bool{}
	}
	n.users[h] = granted
	n.inUse.Or(uint32(h.claims))
}

func (n *inode) unuse(h *handle) {
	if h.claims == 0 {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.users, h)
	n.inUse.Store(uint32(n.neededLocked(func(*handle) bool { return true })))
}

// neededLocked gives the claims that the kernel's pages and the selected handles need.
func (n *inode) neededLocked(selected func(*handle) bool) (modes file.Claim) {
	if n.paging.Load() {
		modes = file.ClaimCache
	}
	for h := range n.users {
		if selected(h) {
			modes |= h.claims
		}
	}
	return modes
}

// busyHere refuses what conflicts with another mount of this node, a task's or the node's own. Within one mount that
// is the kernel's job.
func (n *inode) busyHere(ctx context.Context, view *FS, want file.Claim) error {
	var busy file.Claim
	free := func() bool {
		if busy = file.Claim(n.inUse.Load()) & want.Conflicts(); busy != 0 {
			n.mu.Lock()
			defer n.mu.Unlock()
			busy &= n.neededLocked(func(h *handle) bool { return h.view != view })
		}
		return busy == 0
	}
	switch {
	case pollUntil(ctx, releaseLag, free):
		return nil
	case busy&file.ClaimExec != 0:
		return dc.Errorf(dc.TextBusy, "write", n.ino.String(),
			"the file is running as a program on this node; write a new file and rename it over this one")
	}
	return dc.Errorf(dc.TextBusy, "execute", n.ino.String(), "the file is open for writing on this node")
}

// pollUntil tells whether done has come true within a time.
func pollUntil(ctx context.Context, within time.Duration, done func() bool) bool {
	for began := time.Now(); !done(); time.Sleep(claimLook) {
		if time.Since(began) > within || ctx.Err() != nil {
			return false
		}
	}
	return true
}

// claimPages is called before the kernel is given pages of the file. If the claim cannot be had now, reclaim gets it.
func (n *inode) claimPages(ctx context.Context, by *request.Opener) {
	n.pagedBy.Store(by)
	if !n.beginPaging() && !n.hasLostQuietPages() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, dropWithin) // a page fault that needs no leader must not fail for lack of one
	defer cancel()
	modes, _, ok := n.claimed()
	if ok && modes&file.ClaimCache == 0 && n.fs.claims.Claim(ctx, n.ino, file.ClaimCache, false) == nil {
		_ = n.refresh(ctx) // the read reports what is wrong with the file
	}
}

// beginPaging has the kernel's pages need file.ClaimCache until the last close. It is false if they did already.
func (n *inode) beginPaging() bool {
	if n.paging.Load() {
		return false
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.inUse.Or(uint32(file.ClaimCache))
	n.paging.Store(true)
	return true
}

// staysUnclaimed is called every reclaimLook. It is true once, when the pages have lacked their claim for longer than a
// planned change of leader takes.
func (n *inode) staysUnclaimed() bool {
	if !n.paging.Load() {
		return false
	}
	if modes, _, ok := n.claimed(); ok && modes&file.ClaimCache == 0 {
		return n.unclaimed.Add(1) == 2
	}
	n.unclaimed.Store(0)
	if n.cutOff.Load() {
		n.fs.async.Go(n.endCutOff)
	}
	return false
}

// endCutOff follows the return of the claim. That covers only later changes, so the earlier ones must be known before
// pages are filled from memory again. If this fails, the next look repeats it.
func (n *inode) endCutOff(ctx context.Context) {
	if n.askSize(ctx) && !n.lacksCacheClaim() {
		n.cutOff.Store(false)
	}
}

// InUse implements file.ClaimHolder.
func (c claimHolder) InUse(ino file.Ino) file.Claim {
	if n := c.fs.open(ino); n != nil {
		modes := file.Claim(n.inUse.Load())
		if n.pages.AwaitsResize() {
			modes |= file.ClaimCache
		}
		if n.pages.Postponed() != 0 {
			modes |= file.ClaimStores
		}
		return modes
	}
	return 0
}

// Recall implements file.ClaimHolder.
func (c claimHolder) Recall(ctx context.Context, ino file.Ino, recalled file.Claim, stop func()) {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	if n := c.fs.open(ino); n != nil && recalled&postponeClaims != 0 {
		n.recallStores(ctx)
	}
	if recalled&file.ClaimBuffer != 0 {
		c.handOverWrites(ctx, ino, stop)
	}
	if n := c.fs.open(ino); n != nil && recalled&file.Claim(n.inUse.Load())&file.ClaimCache != 0 {
		n.followChange(ctx)
	}
	if n := c.fs.open(ino); n != nil && recalled&file.ClaimCache != 0 {
		n.followResize(ctx)
	}
	awaited := recalled & (file.ClaimWrite | file.ClaimExec | file.ClaimStores)
	pollUntil(ctx, releaseLag, func() bool { return c.InUse(ino)&awaited == 0 })
}

// handOverWrites publishes what was written to a file, through mappings too. Writes go on during the first of its two
// flushes, so that nodes which write at the same time each get a batch through, and not one write a turn.
func (c claimHolder) handOverWrites(ctx context.Context, ino file.Ino, stop func()) {
	defer c.fs.beginRecall(ino)()
	if n := c.fs.open(ino); n != nil {
		n.pages.Share()
		n.adoptForStores(ctx)
		pollUntil(ctx, grantLag, func() bool { return n.claiming.Load() == 0 })
		pollUntil(ctx, writeTurn, func() bool {
			n.mu.Lock()
			defer n.mu.Unlock()
			_, last := n.writes.Times()
			return time.Since(last) > writePause || n.writes.Bytes() == 0
		})
		n.collectStores(ctx, nil)
		_ = n.handOver(ctx) // the second flush tries again
	}
	stop()
	if n := c.fs.open(ino); n != nil {
		if err := n.handOver(ctx); err != nil {
			c.fs.cfg.Log.Warn("written data could not be published for another writer", "inode", uint64(ino), "err", err)
		}
	}
}

// beginRecall has a file count as shared if it is opened before end is called. Such an open still has the claim, but
// the recall does not collect its stores.
func (f *FS) beginRecall(ino file.Ino) (end func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.recalled = append(f.recalled, ino)
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		i := slices.Index(f.recalled, ino)
		f.recalled = slices.Delete(f.recalled, i, i+1)
	}
}

// tendClaims runs keepClaims until ctx ends, and sleeps while no file is open.
func (f *FS) tendClaims(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-f.firstOpen:
		}
		for open := true; open; open = f.keepClaims(ctx) {
			if !retry.Sleep(ctx, reclaimLook) {
				return
			}
		}
	}
}

// keepClaims keeps the claims of open files alive, and gets back those that a new leader does not know of. It tells
// whether any file is open.
func (f *FS) keepClaims(ctx context.Context) (open bool) {
	all := f.openInodes()
	open = len(all) > 0
	f.tendPages(all)
	all = slices.DeleteFunc(all, func(n *inode) bool {
		missing, writes := n.missingClaims()
		return missing == 0 && !writes
	})
	if len(all) == 0 || !f.reclaiming.CompareAndSwap(false, true) {
		return open
	}
	f.done.Go(func() {
		defer f.reclaiming.Store(false)
		ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		defer cancel()
		if err := f.reclaim(ctx, all); err != nil {
			f.cfg.Log.Debug("cannot renew the claims on open files", "err", err)
		}
	})
	return true
}

// missingClaims gives the claims that the file relies on and has lost, and tells whether unpublished writes have,
// or pages that may have been stored to.
func (n *inode) missingClaims() (missing file.Claim, writes bool) {
	if n.inUse.Load() == 0 {
		return 0, false
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	modes, buffer, ok := n.claimed()
	if !ok {
		return 0, false
	}
	writes = buffer == 0 && (n.writes.Bytes() > 0 || n.pages.ReliesOnRecall() || n.pages.Postponed() != 0)
	return n.neededLocked(func(h *handle) bool { return n.users[h] }) &^ modes, writes
}

// Reclaim implements file.ClaimHolder.
func (c claimHolder) Reclaim(ctx context.Context) error {
	c.fs.mu.Lock()
	all := slices.Collect(maps.Values(c.fs.inodes))
	c.fs.mu.Unlock()
	return c.fs.reclaim(ctx, all)
}

// reclaim gets back the claims that files have lost.
func (f *FS) reclaim(ctx context.Context, files []*inode) error {
	var claiming errgroup.Group
	claiming.SetLimit(reclaimWorkers)
	var cached []*inode
	for _, n := range files {
		missing, writes := n.missingClaims()
		if writes {
			missing |= file.ClaimBuffer
		}
		if missing == 0 {
			continue
		}
		if ctx, ok := n.asUser(ctx); ok {
			claiming.Go(func() error { return f.claims.Claim(ctx, n.ino, missing, true) })
		}
		if missing&file.ClaimCache != 0 {
			cached = append(cached, n)
		}
	}
	err := claiming.Wait()
	if len(cached) > 0 {
		// This reads attributes, which a new leader may hold back until all nodes have reclaimed.
		f.async.Go(func(ctx context.Context) {
			var following errgroup.Group
			following.SetLimit(reclaimWorkers)
			for _, n := range cached {
				following.Go(func() error { n.followChange(ctx); return nil })
			}
			_ = following.Wait()
		})
	}
	return err
}
