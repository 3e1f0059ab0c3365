package datafs

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A file that has left a tree with `replicas 1`, or shares blocks with a file there, gets its further copies in the
// background. An fsync waits for the second (docs/design/blocks.md#layouts).

const (
	copiesTimeout = 3 * dc.OpTimeout // for which an fsync waits without progress
	copiesPoll    = 50 * time.Millisecond
	copiesAtOnce  = 64 // blocks that it waits for at a time
)

// A Replicator is a [Service] that tells which blocks lack a second copy. client.Data is one.
type Replicator interface {
	CanReplicate() bool
	SingleCopies(ctx context.Context, ino file.Ino, ids []file.BlockID) ([]file.BlockID, error)
}

// copyChecks spares an fsync the look at all extents. It is under inode.mu.
type copyChecks struct {
	doubts uint64 // counts what may have given the file a block with one copy
	passed uint64 // doubts+1 as of the last check that found none
	moved  uint64 // doubts as of the last sign that blocks may have lost copies, which n.content would not show

	reductions uint32 // of the file, as of the last fsync
}

// noteMoveLocked comes before attributes that are not the answer to a commit of this node replace n.last.
func (n *inode) noteMoveLocked(a file.Attr) {
	if n.last.Ino != 0 && (a.Ctime != n.last.Ctime || a.Layout != n.last.Layout) {
		n.copies.doubts++
		n.copies.moved = n.copies.doubts
	}
}

// A copyWait is the part of a process's fsync that waits for copies.
type copyWait struct {
	*inode
	door      *synth.Door
	interrupt <-chan struct{}
	request   *fuse.InHeader

	caller     context.Context // made after an interrupt; it ends if the signal asks the process to stop
	stopCaller context.CancelFunc
}

// abandoned returns an error if the caller has been asked to stop, or the daemon. Other signals do not end the wait,
// because few programs retry an fsync.
func (n *copyWait) abandoned() error {
	const unlimited = 365 * 24 * time.Hour                     // without a deadline, every signal would end it
	if n.fs.restarting.Load() && n.request.Opcode == opFsync { // a synchronous write must not be served twice
		ctx, stop := n.door.Context(n.interrupt, n.request, 0)
		defer stop()
		<-ctx.Done()
		return errRestarting
	}
	if n.fs.stopping.Load() {
		return dc.Errorf(dc.Unavailable, "fsync", n.ino.String(), "the daemon stops, and some blocks have one copy")
	}
	select {
	case <-n.interrupt:
	default:
		return nil
	}
	if n.caller == nil {
		n.caller, n.stopCaller = n.door.Context(n.interrupt, n.request, unlimited)
	}
	if err := n.caller.Err(); err != nil {
		return dc.Wrap(err, "fsync", n.ino.String())
	}
	return nil
}

// run returns when each published block is on two nodes, unless the file is to have one copy. It goes on
// beyond the deadline of ctx for as long as copies are being made.
func (n *copyWait) run(ctx context.Context) error {
	defer func() {
		if n.stopCaller != nil {
			n.stopCaller()
		}
	}()
	service := n.fs.replicator
	if service == nil || !service.CanReplicate() {
		return nil
	}
	several, err := n.wantsSeveralCopies(ctx)
	n.mu.Lock()
	if n.copies.reductions != n.last.Reductions { // it has been in a tree with one copy, perhaps unseen
		n.copies.doubts++
		n.copies.moved, n.copies.reductions = n.copies.doubts, n.last.Reductions
	}
	checks := n.copies
	n.mu.Unlock()
	if err == nil && several && checks.passed != checks.doubts+1 {
		if err = n.awaitPages(ctx, service, checks.moved > 0 && checks.moved >= checks.passed); err == nil {
			n.mu.Lock()
			n.copies.passed = max(n.copies.passed, checks.doubts+1)
			n.mu.Unlock()
		}
	}
	if errors.Is(err, dc.Stale) || errors.Is(err, dc.Denied) { // the file is gone, or no longer the caller's to read
		return nil
	}
	return err
}

// wantsSeveralCopies waits for a layout that is still being passed down from the file's directories.
func (n *copyWait) wantsSeveralCopies(ctx context.Context) (several bool, err error) {
	if n.attr().Layout.Replicas() > 1 {
		return true, nil
	}
	n.mu.Lock()
	n.copies.doubts++
	n.mu.Unlock()
	err = n.poll(ctx, func(ctx context.Context) (done bool, _ error) {
		a, err := n.fs.cfg.Service.Stat(ctx, n.ino, 0)
		several = a.Layout.Replicas() > 1
		return several || err != nil || !n.fs.asksForSeveralCopies(ctx, a), err
	})
	if errors.Is(err, errNoProgress) {
		err = dc.Errorf(dc.Unavailable, "fsync", n.ino.String(), "the file has one copy, and its directory's number "+
			"has not reached it yet; try again, or write a replicas line to that directory's .dc/ctl")
	}
	return several, err
}

// asksForSeveralCopies goes by the nearest setting above a file. It says no if that cannot be read soon.
func (f *FS) asksForSeveralCopies(ctx context.Context, a file.Attr) bool {
	if a.Nlink == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, layoutTimeout)
	defer cancel()
	stat := func(ino file.Ino) (file.Attr, error) { return f.cfg.Service.Stat(ctx, ino, 0) }
	for dir, err := range file.Climb(a.Parent, stat) {
		if err != nil || dir.IsTrash {
			return false
		}
		if dir.Settings.Replicas != 0 || dir.Ino == file.Root {
			return dir.Settings.Replicas != 1 && !f.trash.Around(ctx, dir).IsTrash
		}
	}
	return false
}

// awaitPages waits for the blocks of all extents. After a move it does not go by those that are known.
func (n *copyWait) awaitPages(ctx context.Context, service Replicator, moved bool) error {
	c := n.known()
	if moved {
		c = nil
	}
	for from := int64(0); ; from = c.To {
		if c == nil || from < c.From || from >= c.To {
			err := n.poll(ctx, func(ctx context.Context) (bool, error) {
				page, err := n.fs.cfg.Service.Content(ctx, n.ino, from)
				c = &page
				return true, err
			})
			if err != nil {
				return err
			}
		}
		if err := n.awaitBlocks(ctx, service, singleBlocksOf(c)); err != nil || c.To >= c.Attr.Size {
			return err
		}
	}
}

func singleBlocksOf(c *file.Content) (single []file.BlockID) {
	for _, e := range c.Extents {
		if len(e.Nodes) < 2 && len(e.Inline) == 0 {
			single = append(single, e.Block)
		}
	}
	slices.SortFunc(single, file.BlockID.Compare)
	return slices.Compact(single)
}

func (n *copyWait) awaitBlocks(ctx context.Context, service Replicator, ids []file.BlockID) error {
	for len(ids) > 0 {
		asked := ids[:min(len(ids), copiesAtOnce)]
		var left []file.BlockID
		err := n.poll(ctx, func(ctx context.Context) (done bool, err error) {
			left, err = service.SingleCopies(ctx, n.ino, asked)
			return len(left) < len(asked), err
		})
		if errors.Is(err, errNoProgress) {
			return dc.Errorf(dc.Unavailable, "fsync", n.ino.String(),
				"%d or more blocks are on one node only, and none has got a second copy in %s; see dcctl data status",
				len(ids), copiesTimeout)
		} else if err != nil {
			return err
		}
		if err := n.abandoned(); err != nil && len(left) > 0 {
			return err
		}
		ids = append(left, ids[len(asked):]...)
	}
	return nil
}

// errRestarting ends an fsync that the next daemon serves again.
var errRestarting error = dc.Errorf(dc.Interrupted, "fsync", "", "the daemon restarts, and some blocks have one copy")

var errNoProgress = errors.New("no progress")

// poll repeats a step until it is done, for copiesTimeout. Each has a deadline of its own.
func (n *copyWait) poll(ctx context.Context, step func(context.Context) (done bool, _ error)) error {
	for began := time.Now(); time.Since(began) < copiesTimeout; time.Sleep(copiesPoll) {
		dc.Progress(ctx)
		bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), dc.OpTimeout)
		done, err := step(bounded)
		if cancel(); done || err != nil {
			return err
		}
		if err := n.abandoned(); err != nil {
			return err
		}
	}
	return errNoProgress
}
