package datafs

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/errgroup"

	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// deferredFor is how long writes to a file with write-back stay in its buffer.
const deferredFor = 30 * time.Millisecond

// Writeback is a [Service] that answers changes from memory and commits them later. writeback.Cache is one.
type Writeback interface {
	Claims
	// Ordered tells whether an inode may have write-back.
	Ordered(ctx context.Context, ino file.Ino) bool
	// ExpectWrite gives the tree of such a file or 0, and tries to have it delegated.
	ExpectWrite(ctx context.Context, ino file.Ino) (tree file.Ino, _ error)
	// Sync waits until all changes so far are durable, and then does as CheckTree.
	Sync(ctx context.Context, ino file.Ino) error
	// Fail makes a tree refuse changes until the loss is acknowledged. CheckTree returns that refusal for an inode.
	Fail(tree file.Ino, cause error)
	CheckTree(ctx context.Context, ino file.Ino) error
	FailedTrees(ctx context.Context) []string
	SetWriter(w file.Writer)
	Stats() file.WritebackStats
}

// An unsentError is that of a change which has certainly not been made.
type unsentError interface {
	error
	Unsent()
}

// deferredFiles are the files with write-back that have buffered writes. A write first publishes the others, so
// there are several only after concurrent writes, which have no order. Its lock is taken last.
type deferredFiles struct {
	kick chan struct{}

	mu    sync.Mutex
	files []*inode
}

// note is called when a file's buffer has got its first write, or has become empty.
func (d *deferredFiles) note(n *inode, dirty bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !dirty {
		d.files = slices.DeleteFunc(d.files, func(o *inode) bool { return o == n })
	} else if n.tree.Load() != 0 {
		d.files = append(d.files, n)
		chans.Wake(d.kick)
	}
}

// except lists the files other than n.
func (d *deferredFiles) except(n *inode) []*inode {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(d.files), func(o *inode) bool { return o == n })
}

func (f *FS) startWriteback(ctx context.Context) {
	if f.writeback == nil {
		return
	}
	f.deferred.kick = make(chan struct{}, 1)
	f.writeback.SetWriter(bufferWriter{f})
	f.done.Go(func() { f.publishSoon(ctx) })
}

// publishSoon empties the buffers of files with write-back until ctx ends, and sleeps while there are none.
func (f *FS) publishSoon(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-f.deferred.kick:
		}
		for wait := deferredFor; len(f.deferred.except(nil)) > 0; {
			if !retry.Sleep(ctx, wait) {
				return
			}
			if wait = deferredFor; f.publishDeferred(ctx, nil) != nil { // the periodic flush logs why
				wait = flushLook
			}
		}
	}
}

// publishDeferred publishes the files with write-back other than n. Those may be other processes' writes, so the end
// of ctx ends only the wait.
func (f *FS) publishDeferred(ctx context.Context, n *inode) error {
	return f.publishFiles(ctx, f.deferred.except(n))
}

// keepOrder comes before a change, so that a crash cannot keep it and lose an earlier write to an open file. next is
// the file that the change itself publishes, if any. The caller has no inode's turn.
func (f *FS) keepOrder(ctx context.Context, next *inode) error {
	return unlessRefused(f.publishDeferred(ctx, next))
}

// unlessRefused filters the error of publishing the files of other processes.
func unlessRefused(err error) error {
	if kind := dc.KindOf(err); kind == dc.Unavailable || kind == dc.Interrupted {
		return err
	}
	return nil // a refusal is for their writers to hear; on a full disk, unlink must still work
}

// beginChange is begin with keepOrder.
func (f *FS) beginChange(cancel <-chan struct{}, h *fuse.InHeader) (context.Context, context.CancelFunc, error) {
	ctx, stop, err := f.req.Begin(cancel, h)
	if err == nil {
		err = f.keepOrder(ctx, nil)
	}
	return ctx, stop, err
}

// expectWrite comes before a write is buffered.
func (n *inode) expectWrite(ctx context.Context, fence dc.Fence) error {
	if w := n.fs.writeback; w != nil && !n.dirtySince(0) {
		tree, err := w.ExpectWrite(dc.WithFence(ctx, fence), n.ino)
		if err != nil {
			return err
		}
		n.tree.Store(uint64(tree))
	}
	if n.tree.Load() == 0 {
		return nil
	}
	n.mu.Lock()
	next := n
	if n.writes.Pieces() >= writes.MaxPieces/2 { // several commits would go by offset, not by age
		next = nil
	}
	n.mu.Unlock()
	return n.fs.keepOrder(ctx, next)
}

// failTree comes before buffered writes are given up because of err. If that is an outage, they count as lost changes.
func (n *inode) failTree(err error) {
	if tree := n.tree.Load(); tree != 0 && dc.KindOf(err) == dc.Unavailable {
		n.fs.writeback.Fail(file.Ino(tree), err)
	}
}

// sync makes the file durable, and with write-back all that this node has changed before.
func (n *inode) sync(ctx context.Context) error {
	err := n.syncOwn(ctx)
	if err != nil && dc.KindOf(err) != dc.Stale {
		return err
	}
	if err := n.fs.syncDeferred(ctx, n.ino); err != nil {
		return err
	}
	return err
}

func (f *FS) syncDeferred(ctx context.Context, ino file.Ino) error {
	if f.writeback == nil {
		return nil
	}
	if err := f.publishForSync(ctx); err != nil && f.writeback.Ordered(ctx, ino) {
		return err
	}
	return f.writeback.Sync(ctx, ino)
}

// publishForSync is publishDeferred, but on a worker a refusal of another user's writes is no error of the caller.
func (f *FS) publishForSync(ctx context.Context) error {
	if !f.cfg.Worker {
		return f.publishDeferred(ctx, nil)
	}
	who, _ := dc.PrincipalOf(ctx)
	own := slices.DeleteFunc(f.deferred.except(nil), func(n *inode) bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		return n.writes.Author().Who.UID != who.UID
	})
	return cmp.Or(f.publishFiles(ctx, own), f.keepOrder(ctx, nil))
}

// FsyncDir implements fuse.RawFileSystem. Without write-back, names are durable when the call that made them returns.
func (f *FS) FsyncDir(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	ctx, stop := f.req.Context(nil, &in.InHeader, dc.OpTimeout)
	defer stop()
	return f.req.Status(ctx, f.syncDeferred(ctx, file.Ino(in.NodeId)))
}

// bufferWriter is the file.Writer of a node.
type bufferWriter struct{ fs *FS }

func (w bufferWriter) Publish(ctx context.Context) error {
	err := w.fs.keepOrder(ctx, nil)
	w.fs.recallAllStores(ctx)
	return err
}

// Claim includes file.ClaimBuffer for a file that may be mapped. Its pages have no twins, so they must be written back
// before another node writes.
func (w bufferWriter) Claim(ctx context.Context, inos []file.Ino) error {
	var open []*inode
	var mapped errgroup.Group
	mapped.SetLimit(reclaimWorkers)
	for _, ino := range inos {
		n := w.fs.open(ino)
		if n == nil {
			continue
		}
		open = append(open, n)
		if ctx, ok := n.asUser(ctx); ok && n.pages.Mappable() {
			mapped.Go(func() error { return w.fs.claims.Claim(ctx, ino, file.ClaimBuffer, true) })
		}
	}
	return cmp.Or(mapped.Wait(), w.fs.reclaim(ctx, open))
}

// Lost makes the handles of these files stale, as a lost lock does.
func (w bufferWriter) Lost(inos []file.Ino) {
	for _, ino := range inos {
		if n := w.fs.open(ino); n != nil {
			w.fs.markWritebackLoss(ino)
			n.locked.Store(true)
			n.mu.Lock()
			n.writes.Forfeit()
			n.last, n.content = file.Attr{Ino: ino}, nil
			n.unsynced.Reverted()
			n.writes.Saw(&n.last)
			n.pages.Reverted()
			n.mu.Unlock()
		}
		w.fs.kernels.Stir(ino)
	}
}
