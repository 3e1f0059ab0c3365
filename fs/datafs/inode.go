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

	"missingos/fs/datafs/internal/blocks"
	"missingos/fs/datafs/internal/losses"
	"missingos/fs/datafs/internal/pagecache"
	"missingos/fs/datafs/internal/quota"
	"missingos/fs/datafs/internal/request"
	"missingos/fs/datafs/internal/unsynced"
	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
)

// maxDirty bounds the unpublished bytes of all files. Beyond it, every writer publishes its own.
const maxDirty = 256 * dc.MiB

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

	readers  blocks.Readers
	pages    pagecache.File[*FS]
	activity activity
	quota    quota.File

	inodeClaims
	inodeRestart
	inodeReservation
	inodeStores

	// noCapabilities and noSetID are privilegeChanges+1 as of when the file was last found without those.
	privilegeChanges, noCapabilities, noSetID atomic.Uint64

	tree    atomic.Uint64         // see Writeback.ExpectWrite
	locked  atomic.Bool           // a lock has been asked for
	locking chan struct{}         // holds a token while somebody uses owners
	owners  map[file.Lock]*handle // through which each owner (see allOf) locked last

	builtBy atomic.Pointer[FS] // the connection that has last been the first user of a database with this index

	mu            sync.Mutex
	last          file.Attr     // of the highest version heard of
	content       *file.Content // nil: unknown. Never changed, only replaced
	pageEnd       int64         // where the extents end that were heard of last; 0 if one page has all
	writes        writes.File[*losses.Task, *request.Opener]
	sending       int // early blocks under way
	unsynced      unsynced.Blocks
	copies        copyChecks
	nameless      bool
	cachedHandles map[*handle]struct{}
}

// acquire gives the state of ino with one more reference. c is what its open answered.
func (f *FS) acquire(c *file.Content) *inode {
	f.mu.Lock()
	n := f.inodes[c.Attr.Ino]
	for ; n != nil && n.refs == 0; n = f.inodes[c.Attr.Ino] { // a loss must be noted before the next fsync
		f.released.Wait()
	}
	if n == nil {
		n = &inode{fs: f, ino: c.Attr.Ino, turn: make(chan struct{}, 1)}
		n.locking, n.owners = make(chan struct{}, 1), map[file.Lock]*handle{}
		n.loading, n.reserving = make(chan struct{}, 1), make(chan struct{}, 1)
		n.noting = make(chan struct{}, 1)
		n.unsynced.Opened(c.Attr)
		n.quota.Open(f.quotas, quotaInode{n}, c.Attr)
		if slices.Contains(f.recalled, n.ino) {
			n.pages.Share()
		}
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
	last = n.refs == 0
	f.mu.Unlock()
	if !last {
		return false
	}
	n.forgetPagesRecord()
	f.losses.Closed(n.ino)
	n.quota.Close()
	if n.dirtySince(0) {
		n.turn <- struct{}{} // whoever has it is done within dc.OpTimeout
		n.mu.Lock()
		n.dropLocked(cmp.Or(n.writes.Failure(), errClosed))
		n.mu.Unlock()
		n.end()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.inodes, n.ino)
	f.released.Broadcast()
	return true
}

// attr returns the attributes that were heard last, without what is buffered.
func (n *inode) attr() file.Attr {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.last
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
	return n.writes.Attr(a)
}

// settled is saw, after whatever it takes to know the size.
func (n *inode) settled(ctx context.Context, a file.Attr) (file.Attr, error) {
	for {
		n.mu.Lock()
		shown := n.sawLocked(a)
		obstacle := n.writes.BeforeAttr(&n.last, n.bufferClaim)
		if n.mu.Unlock(); obstacle == writes.None {
			return shown, nil
		}
		err := n.removeObstacle(ctx)
		if err == nil { // write-back may have lost that version meanwhile
			a, err = n.fs.cfg.Service.Stat(ctx, n.ino, 0)
		}
		if err != nil {
			return a, err
		}
	}
}

// shownSize is the size with the unpublished writes, as far as it is known.
func (n *inode) shownSize() int64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.writes.Attr(n.last).Size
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
	first, _ := n.writes.Times()
	return n.writes.Bytes() > 0 && time.Since(first) >= age
}

// takeLost is [writes.File.Report].
func (n *inode) takeLost(f dc.Fence) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.writes.Report(f)
}

// concerns gives what of err, which publishing gave, is to be told to a caller under f. That something was refused for good concerns those who wrote it;
// for the others what they ask for goes on, and finds out by itself if the file is gone.
func (n *inode) concerns(f dc.Fence, err error) error {
	if err == nil || dc.KindOf(err) != dc.Stale {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.writes.Lost(f)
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
	if set.Size != nil {
		n.truncating(true)
		defer n.truncating(false)
	}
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
			n.unsynced.TrackOwn(n.last.Revision(), a.Revision())
			n.writes.Changed(&a, nil)
		}
		n.setLastLocked(a)
		if empty {
			n.content = &file.Content{Attr: a, To: 1 << 62}
		}
	}
	return a, nil
}

func (n *inode) truncating(underWay bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.writes.Truncating(underWay)
}

// flush publishes everything written so far.
func (n *inode) flush(ctx context.Context) error {
	if err := n.begin(ctx); err != nil {
		return err
	}
	defer n.end()
	return n.publish(ctx)
}
