package datafs

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/errgroup"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// deferredFor is how long writes to a file with write-back stay in its buffer.
const deferredFor = 30 * time.Millisecond

// Writeback is a [Service] that answers changes from memory and commits them later. writeback.Cache is one.
type Writeback interface {
	Claims
	// ExpectWrite tells whether a file has write-back, and then tries to have it delegated.
	ExpectWrite(ctx context.Context, ino file.Ino) bool
	// Sync waits until all changes so far are durable, and reports a loss that concerns ino.
	Sync(ctx context.Context, ino file.Ino) error
	SetWriter(w file.Writer)
	Stats() file.WritebackStats
}

// deferredFiles are the files with write-back that have buffered writes, oldest first. Its lock is taken last.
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
	} else if n.deferring.Load() {
		d.files = append(d.files, n)
		select {
		case d.kick <- struct{}{}:
		default:
		}
	}
}

// before lists the files that were written before n, or all if n is not among them.
func (d *deferredFiles) before(n *inode) []*inode {
	d.mu.Lock()
	defer d.mu.Unlock()
	if i := slices.Index(d.files, n); i >= 0 {
		return slices.Clone(d.files[:i])
	}
	return slices.Clone(d.files)
}

func (f *FS) startWriteback(ctx context.Context) {
	if f.writeback, _ = f.cfg.Service.(Writeback); f.writeback == nil {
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
		for wait := deferredFor; len(f.deferred.before(nil)) > 0; {
			select {
			case <-ctx.Done():
				return
			case <-time.After(wait):
			}
			if wait = deferredFor; f.publishDeferred(ctx, nil) != nil { // the periodic flush logs why
				wait = flushLook
			}
		}
	}
}

// publishDeferred publishes the files with write-back that were written before n. Those may be other processes'
// writes, so the end of ctx ends only the wait.
func (f *FS) publishDeferred(ctx context.Context, n *inode) error {
	files := f.deferred.before(n)
	if len(files) == 0 {
		return nil
	}
	done := make(chan error, 1)
	f.blocks.background(func(ctx context.Context) {
		var err error
		for _, n := range files {
			err = cmp.Or(err, n.handOver(ctx))
		}
		done <- err
	})
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return dc.Errorf(dc.KindOf(ctx.Err()), "write-back", "", "waited for earlier writes: %w", ctx.Err())
	}
}

// keepOrder comes before a change, so that a crash cannot keep it and lose an earlier write to an open file. next is
// the file that the change itself publishes, if any. The caller has no inode's turn.
func (f *FS) keepOrder(ctx context.Context, next *inode) {
	_ = f.publishDeferred(ctx, next) // a failure is for their writers to hear; on a full disk, unlink must still work
}

// expectWrite comes before a write is buffered.
func (n *inode) expectWrite(ctx context.Context, fence dc.Fence) {
	if w := n.fs.writeback; w != nil && !n.dirtySince(0) {
		n.deferring.Store(w.ExpectWrite(dc.WithFence(ctx, fence), n.ino))
	}
}

// sync makes the file durable, and with write-back all that this node has changed before.
func (n *inode) sync(ctx context.Context) error {
	n.fs.keepOrder(ctx, n)
	err := n.syncOwn(ctx)
	if err != nil && dc.KindOf(err) != dc.Stale {
		return err
	}
	return cmp.Or(n.fs.syncDeferred(ctx, n.ino), err)
}

func (f *FS) syncDeferred(ctx context.Context, ino file.Ino) error {
	if f.writeback == nil {
		return nil
	}
	if err := f.publishDeferred(ctx, nil); err != nil {
		return err
	}
	return f.writeback.Sync(ctx, ino)
}

// FsyncDir implements fuse.RawFileSystem. Without write-back, names are durable when the call that made them returns.
func (f *FS) FsyncDir(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	ctx, stop := f.context(nil, &in.InHeader, dc.OpTimeout)
	defer stop()
	return f.status(ctx, f.syncDeferred(ctx, file.Ino(in.NodeId)))
}

func (f *FS) writebackStats(context.Context) ([]synth.Pair, error) {
	var s file.WritebackStats
	if f.writeback != nil {
		s = f.writeback.Stats()
	}
	return []synth.Pair{
		{Key: "changes", Value: s.Changes},
		{Key: "pending", Value: s.Pending},
		{Key: "lost", Value: s.Lost},
		{Key: "batches", Value: s.Batches},
		{Key: "recalls", Value: s.Recalls},
		{Key: "inodes", Value: s.Inodes},
	}, nil
}

// bufferWriter is the file.Writer of a node.
type bufferWriter struct{ fs *FS }

func (w bufferWriter) Publish(ctx context.Context) error { return w.fs.publishDeferred(ctx, nil) }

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
		if open = append(open, n); n.mappable.Load() {
			mapped.Go(func() error { return w.fs.claims.Claim(ctx, ino, file.ClaimBuffer, true) })
		}
	}
	return cmp.Or(mapped.Wait(), w.fs.reclaim(ctx, open))
}

// Lost makes the handles of these files stale, as a lost lock does.
func (w bufferWriter) Lost(inos []file.Ino) {
	for _, ino := range inos {
		w.fs.kernels.stir(ino)
		if n := w.fs.open(ino); n != nil {
			n.locked.Store(true)
			n.mu.Lock()
			n.forfeitLocked()
			n.last, n.content, n.paged, n.tracked = file.Attr{Ino: ino}, nil, 0, file.Revision{}
			n.mu.Unlock()
		}
	}
}
