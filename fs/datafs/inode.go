package datafs

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/pagecache"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
)

const (
	maxInodeDirty = 32 * dc.MiB  // written and not published, of one file; a writer waits for the flush beyond it
	flushFrom     = 8 * dc.MiB   // from here on a flush is started in the background
	maxTail       = 1 * dc.MiB   // pending appends
	maxUnsynced   = 1024         // blocks that an fsync names; with more it goes through the whole file
	maxDirty      = 256 * dc.MiB // of all files of the mount; beyond it every writer publishes its own
)

var (
	errClosed  = errors.New("they could not be published by the time the file was closed")
	errForfeit = dc.Errorf(dc.Stale, "", "", "this node lost its locks on the file or its delegation")
)

// An inode is a file that is open on this node.
type inode struct {
	fs   *FS
	ino  file.Ino
	refs int           // handles; under fs.mu
	turn chan struct{} // holds a token while somebody publishes or truncates
	gone chan struct{} // made at the last release, under fs.mu, and closed when that is done

	readers readers
	pages   pagecache.File[*FS]

	taking   chan struct{} // held from the preparation of a write until it is buffered
	doubting chan struct{} // held by doubtPages, so that an older answer does not replace a newer one

	inodeClaims
	inodeWriters
	inodeRestart
	inodeActivity

	// noCapabilities and noSetID are privilegeChanges+1 as of when the file was last found without those.
	privilegeChanges, noCapabilities, noSetID atomic.Uint64

	tree      atomic.Uint64         // see Writeback.ExpectWrite
	locked    atomic.Bool           // a lock has been asked for
	locking   chan struct{}         // holds a token while somebody uses owners
	owners    map[file.Lock]*handle // through which each owner (see allOf) locked last
	times     *lastTimes            // to be set with the last commit; of who has the turn
	syncing   bool                  // who has the turn publishes for an fsync
	streaming bool                  // who has the turn publishes only because the buffer fills

	mu       sync.Mutex
	last     file.Attr     // of the highest version heard of
	content  *file.Content // nil: unknown. Never changed, only replaced
	pageEnd  int64         // where the extents end that were heard of last; 0 if one page has all
	dirty    buffer        // written, not being published
	flushing buffer        // being published; runs do not change
	// tail and flushingTail are the same for appends, which have no place yet. Appends and other writes do not wait at the same time.
	tail, flushingTail []byte
	sending            int // early blocks under way
	counted            int64
	mtime              int64     // of the last write that is not published
	since              time.Time // of the first one
	writer             dc.Principal
	writtenBy          *opener            // of the writer's handle
	fence              dc.Fence           // what all that is not published is conditioned on
	lost               map[dc.Fence]error // data that is gone, by its condition, not yet told to its writers
	unsynced           []file.Location    // the last blocks committed, of those that may not be on disk
	commits, synced    int                // how many blocks have been committed, and how many of those are on disk
	durable            file.BlockID       // the last that was on disk before its commit
	tracked            file.Revision      // up to here, unsynced and fresh account for all blocks that are not on disk
	fresh              bool               // opened soon after a change, or cloned into, by when its blocks may not be on disk
	clones             int                // into it
	copies             copyChecks
	quotas             inodeQuotas
	nameless           bool
	cachedHandles      map[*handle]struct{}
	losses             int  // how often its locks were lost
	forfeit            bool // what is not published was written before the last of those
}

// acquire gives the state of ino with one more reference. c is what its open answered.
func (f *FS) acquire(c *file.Content) *inode {
	f.mu.Lock()
	n := f.inodes[c.Attr.Ino]
	for ; n != nil && n.refs == 0; n = f.inodes[c.Attr.Ino] { // a loss must be noted before the next fsync
		f.mu.Unlock()
		<-n.gone
		f.mu.Lock()
	}
	if n == nil {
		n = &inode{fs: f, ino: c.Attr.Ino, turn: make(chan struct{}, 1)}
		n.locking, n.owners = make(chan struct{}, 1), map[file.Lock]*handle{}
		n.loading = make(chan struct{}, 1)
		n.taking, n.doubting = make(chan struct{}, 1), make(chan struct{}, 1)
		n.fresh, n.tracked = isFresh(c.Attr), c.Attr.Revision()
		n.quotas = inodeQuotas{counted: c.Attr.Quotas, limits: c.Attr.Quotas, base: c.Attr.Allocated}
		f.inodes[n.ino] = n
		chans.Wake(f.firstOpen)
	}
	n.refs++
	f.mu.Unlock()
	n.learn(c)
	return n
}

// release takes a reference back. What is still not published with the last one is lost, which the caller has prevented or reported.
func (f *FS) release(n *inode) (last bool) {
	f.mu.Lock()
	n.refs--
	if last = n.refs == 0; last {
		n.gone = make(chan struct{})
	}
	f.mu.Unlock()
	if !last {
		return false
	}
	n.forgetPagesRecord()
	f.losses.pages.closed(f.losses.table.Load(), n.ino)
	f.quotas.setTrashed(n, false)
	if n.dirtySince(0) {
		n.turn <- struct{}{} // whoever has it is done within dc.OpTimeout
		n.mu.Lock()
		n.dropLocked(cmp.Or(n.refusal, errClosed))
		n.mu.Unlock()
		n.end()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.inodes, n.ino)
	close(n.gone)
	return true
}

// dropLocked gives up what is not published. The caller has the turn.
func (n *inode) dropLocked(cause error) {
	n.noteDropLocked(cause)
	n.dirty.giveUpSent()
	n.flushing.giveUpSent()
	n.dirty, n.flushing, n.tail, n.flushingTail = buffer{}, buffer{}, nil, nil
	n.forfeit = false
	n.changedAroundPagesLocked()
	n.accountLocked()
}

// learn takes in content just heard, unless something newer is known.
func (n *inode) learn(c *file.Content) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if c.Attr.Version < n.last.Version {
		return
	}
	n.noteMoveLocked(c.Attr)
	n.setLastLocked(c.Attr)
	n.content, n.pageEnd = c, c.To
	if c.From == 0 && c.To >= c.Attr.Size || c.From > 0 && c.Few {
		n.pageEnd = 0
	}
}

// saw takes in attributes just heard and gives them as this node's processes must see them: with what is written and not published.
func (n *inode) saw(a file.Attr) file.Attr {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.sawLocked(a)
}

func (n *inode) sawLocked(a file.Attr) file.Attr {
	if a.Version < n.last.Version {
		a = n.last // an answer that was overtaken by a commit of ours
	} else {
		n.noteMoveLocked(a)
		n.setLastLocked(a)
	}
	if a.Version == n.order.baseAttr.Version { // the same bytes; a later compaction is recognized by this ctime
		n.order.baseAttr = a
	}
	if n.content != nil && n.content.Attr.Version != a.Version {
		n.content = nil
	}
	pending := n.counted
	if pending == 0 || n.refusesLocked(n.fence) {
		return a
	}
	if n.writer.UID != 0 { // as the machine will when it is published
		if a.Mode&0o010 != 0 {
			a.Mode &^= unix.S_ISGID
		}
		a.Mode &^= unix.S_ISUID
	}
	a.Size = max(a.Size, n.dirty.end(), n.flushing.end()) + int64(len(n.tail)+len(n.flushingTail))
	a.Allocated += pending
	if a.Ctime <= n.mtime { // the write is the last change, even if the file was dated in the future
		a.Mtime, a.Ctime = n.mtime, n.mtime
	}
	return a
}

// latestLocked gives a, unless a later version has been heard of.
func (n *inode) latestLocked(a file.Attr) file.Attr {
	if a.Version < n.last.Version {
		return n.last
	}
	return a
}

// settled does as saw. While a tail is being published it cannot be told whether attributes count it: then it waits, and asks again.
func (n *inode) settled(ctx context.Context, a file.Attr) (file.Attr, error) {
	n.mu.Lock()
	latest := n.latestLocked(a)
	doubtfulSize := n.writtenEndLocked() > latest.Size && n.mayBeOvertakenLocked(latest)
	n.mu.Unlock()
	if doubtfulSize {
		if err := n.dropOvertaken(ctx, latest); err != nil {
			return a, err
		}
	}
	for {
		n.mu.Lock()
		if len(n.flushingTail) == 0 {
			defer n.mu.Unlock()
			return n.sawLocked(a), nil
		}
		n.mu.Unlock()
		if err := n.begin(ctx); err != nil {
			return a, err
		}
		n.end()
		var err error
		if a, err = n.fs.cfg.Service.Stat(ctx, n.ino, 0); err != nil {
			return a, err
		}
	}
}

// begin takes the turn to publish; end gives it back.
func (n *inode) begin(ctx context.Context) error {
	select {
	case n.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		n.mu.Lock()
		defer n.mu.Unlock()
		return n.causeLocked(ctx, dc.Errorf(dc.KindOf(ctx.Err()), "write", n.ino.String(),
			"waited for earlier data to be published: %w", ctx.Err()))
	}
}

func (n *inode) end() { <-n.turn }

// dirtySince tells whether something was written at least age ago and not published.
func (n *inode) dirtySince(age time.Duration) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.counted > 0 && time.Since(n.since) >= age
}

// accountLocked keeps the mount's count of unpublished bytes.
func (n *inode) accountLocked() {
	now := n.dirty.bytes + n.flushing.bytes + int64(len(n.tail)+len(n.flushingTail))
	n.fs.dirtyBytes.Add(now - n.counted)
	if (now == 0) != (n.counted == 0) {
		n.fs.deferred.note(n, now > 0)
	}
	if n.counted = now; now == 0 {
		n.unmarkLocked(n.writes)
	}
}

// takeLost gives the error of lost data that was written under f, once. But a fence that was refused is refused for ever, and told to everybody under it:
// the first who hears of it may be a close that nobody looks at, of a duplicate.
func (n *inode) takeLost(f dc.Fence) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	err := n.lost[f]
	if err != nil && file.DiskToken(f, n.ino) != 0 { // no other call of the holder may succeed after one was told
		return err
	}
	if f.IsZero() || err != nil && dc.KindOf(err) != dc.Stale {
		delete(n.lost, f)
	}
	return err
}

// loseLocked notes that what is not published will not be.
func (n *inode) loseLocked(err error) {
	if n.lost == nil {
		n.lost = map[dc.Fence]error{}
	}
	n.lost[n.fence] = err
}

// concerns gives what of err, which publishing gave, is to be told to a caller under f. That something was refused for good concerns those who wrote it;
// for the others what they ask for goes on, and finds out by itself if the file is gone.
func (n *inode) concerns(f dc.Fence, err error) error {
	if err == nil || dc.KindOf(err) != dc.Stale {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.lost[f]
}

// told is concerns for what tells of lost data, see takeLost, even if nothing was published now.
func (n *inode) told(f dc.Fence, err error) error {
	if lost := n.takeLost(f); err == nil || dc.KindOf(err) == dc.Stale {
		return lost
	}
	return err
}

// setAttr publishes what was written and then changes attributes.
func (n *inode) setAttr(ctx context.Context, set file.SetAttr) (file.Attr, error) {
	if err := n.begin(ctx); err != nil {
		return file.Attr{}, err
	}
	defer n.end()
	setID := set.Mode != nil && *set.Mode&(unix.S_ISUID|unix.S_ISGID) != 0
	if setID {
		defer n.forgetPrivileges()
	}
	if set.Size != nil || set.Mtime != nil || setID {
		if a, done, err := n.publishBefore(ctx, set); done || err != nil {
			return a, err
		}
	}
	a, err := n.fs.cfg.Service.SetAttr(ctx, n.ino, set)
	if err != nil {
		return a, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if a.Version >= n.last.Version {
		empty := set.Size != nil && *set.Size == 0 && a.Version == n.last.Version+1
		if set.Size != nil {
			n.trackOwnLocked(a)
		}
		n.setLastLocked(a)
		if n.content != nil && n.content.Attr.Version != a.Version {
			n.content = nil
		}
		if empty {
			n.content = &file.Content{Attr: a, To: 1 << 62}
		}
	}
	return a, nil
}

// flush publishes everything written so far.
func (n *inode) flush(ctx context.Context) error {
	if err := n.begin(ctx); err != nil {
		return err
	}
	defer n.end()
	return n.publish(ctx)
}

// syncOwn publishes everything and makes it durable. What was refused for good (dc.Stale)
// does not keep what was published before from becoming durable.
func (n *inode) syncOwn(ctx context.Context) error {
	if err := n.begin(ctx); err != nil {
		return err
	}
	n.syncing = true
	wrote := n.dirtySince(0)
	refused := n.publish(ctx)
	n.syncing = false
	n.end()
	if refused != nil && dc.KindOf(refused) != dc.Stale {
		return refused
	}
	if !wrote || refused != nil { // else the commit has told what others wrote
		if err := n.refresh(ctx); err != nil {
			return err
		}
	}
	n.mu.Lock()
	covered := n.noteOthersLocked()
	if n.fresh {
		n.copies.doubts++
	}
	blocks, upTo, clones := slices.Clone(n.unsynced), n.commits, n.clones
	all := n.commits-n.synced > len(n.unsynced)
	if c := n.content; n.fresh && (c == nil || c.Attr.Version != covered.Version || c.From > 0 || c.To < c.Attr.Size) {
		all = true
	} else if n.fresh { // the content tells of all its blocks, this node's among them
		blocks = nil
		for _, e := range c.Extents {
			if e.Block != n.durable {
				blocks = append(blocks, file.Location{Block: e.Block, Nodes: e.Nodes})
			}
		}
	}
	n.mu.Unlock()
	if all {
		blocks = nil
	}
	if all || len(blocks) > 0 {
		if err := n.fs.cfg.Service.SyncBlocks(ctx, n.ino, blocks); err != nil {
			return err
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.synced, n.fresh = max(n.synced, upTo), n.fresh && n.clones != clones
	if covered.Version > n.tracked.Version {
		n.tracked = covered
	}
	n.keepUnsyncedLocked()
	return refused
}

// keepUnsyncedLocked forgets blocks that are on disk, and the oldest of too many.
func (n *inode) keepUnsyncedLocked() {
	n.unsynced = n.unsynced[max(0, len(n.unsynced)-min(n.commits-n.synced, maxUnsynced)):]
}
