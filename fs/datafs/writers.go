package datafs

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/marks"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// inodeWriters says whose writes an inode has buffered, and what has become of earlier ones. It is under inode.mu.
type inodeWriters struct {
	writers  []writer
	writes   uint64 // counts the writes that were buffered
	refusal  error  // why the last attempt to publish has failed
	drops    int    // how often acknowledged writes were dropped
	lastDrop error
}

// A writer is a task, or the node's own mount, that has buffered writes to a file.
type writer struct {
	task   *task
	slot   marks.Slot
	last   uint64 // inodeWriters.writes after its last one
	marked bool
	warned bool // an fsync of it has failed since
}

// markLocked comes before a write of t is acknowledged.
func (n *inode) markLocked(t *task) {
	i := slices.IndexFunc(n.writers, func(w writer) bool { return w.task == t })
	if i < 0 {
		i, n.writers = len(n.writers), append(n.writers, writer{task: t})
	}
	w := &n.writers[i]
	n.writes++
	if w.last, w.warned = n.writes, false; !w.marked {
		var err error
		w.slot, err = n.fs.losses.table.Load().Put(0, t.id().mark(markDirty, uint64(n.ino)))
		w.marked = err == nil
	}
}

// unmarked tells whether the next daemon would not learn of some buffered write, which must then be published at once.
func (n *inode) unmarked() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.ContainsFunc(n.writers, func(w writer) bool { return !w.marked })
}

// unmarkLocked notes that none of the first so many writes is buffered any more.
func (n *inode) unmarkLocked(writes uint64) {
	n.writers = slices.DeleteFunc(n.writers, func(w writer) bool {
		if w.last <= writes {
			n.fs.losses.table.Load().Remove(w.slot)
		}
		return w.last <= writes
	})
}

// authorLocked gives the tasks among the writers, or nil.
func (n *inode) authorLocked() file.Author {
	var all tasks
	for _, w := range n.writers {
		if w.task != nil {
			all = append(all, w.task)
		}
	}
	if len(all) == 0 {
		return nil
	}
	return all
}

// noteDropLocked comes before buffered writes are given up.
func (n *inode) noteDropLocked(cause error) {
	kind := dc.KindOf(cause)
	expected := kind == dc.Stale || kind == dc.Denied // its writers know that they must read the file again
	if slices.ContainsFunc(n.writers, func(w writer) bool { return w.task != nil && w.task.replaced.Load() }) {
		expected = false
	}
	for _, w := range n.writers {
		loss := fileLoss{by: w.task.id(), cause: cause, warned: w.warned, unnoticed: !expected && !w.warned}
		if kind == dc.Stale {
			loss.fence = n.fence
		}
		n.noteLossLocked(loss)
	}
}

func (n *inode) noteLossLocked(loss fileLoss) {
	if loss.fence.IsZero() {
		n.drops, n.lastDrop = n.drops+1, loss.cause
	}
	n.fs.losses.add(n.ino, loss)
}

// dropRefused gives up the buffered writes if an fsync has failed for each of their writers since, as Linux does after
// a failed write-back. It tells whether they are gone.
func (n *inode) dropRefused(ctx context.Context, cause error) bool {
	if n.begin(ctx) != nil {
		return false
	}
	defer n.end()
	n.mu.Lock()
	reported := len(n.writers) > 0 && !slices.ContainsFunc(n.writers, func(w writer) bool { return !w.warned })
	if reported {
		n.dropLocked(cause)
	}
	n.mu.Unlock()
	if reported {
		n.failTree(cause)
		n.afterChange(ctx, nil)
	}
	return reported
}

// losePages notes that stores to a mapping could not be written back. The kernel takes their pages to be clean.
func (f *FS) losePages(ino file.Ino, by attemptID) {
	loss := fileLoss{by: by, cause: errors.New("a mapped page was not written back")}
	n := f.open(ino)
	if n == nil {
		f.losses.add(ino, loss)
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.noteLossLocked(loss)
}

// fsync makes the file durable. It fails if writes to the file were dropped on this node since the handle's open or
// last fsync, or earlier without any fsync saying so. Errors of write and close do not count as a report: programs
// take those to concern one call.
func (h *handle) fsync(ctx context.Context, cancel <-chan struct{}, in *fuse.InHeader) error {
	n, t := h.inode, h.task
	if t != nil && t.unknown {
		t.end(lostUnknown)
	}
	if _, err := t.Lease(); err != nil {
		return err
	}
	err := n.sync(ctx)
	if err == nil || dc.KindOf(err) == dc.Stale {
		wait := copyWait{inode: n, door: h.view.door, interrupt: cancel, request: in}
		if err = cmp.Or(wait.run(ctx), err); err == errRestarting {
			return err
		}
	}
	err = h.told(ctx, err)
	n.mu.Lock()
	defer n.mu.Unlock()
	cause := cmp.Or(n.fs.losses.report(h), h.dropped)
	if h.dropped = nil; h.drops != n.drops {
		h.drops, cause = n.drops, n.lastDrop
	}
	if cause != nil {
		err = cmp.Or[error](err, dc.Errorf(dc.Internal, "fsync", n.ino.String(),
			"earlier writes to the file on this node were lost (%v); check its content", cause))
	}
	if i := slices.IndexFunc(n.writers, func(w writer) bool { return w.task == t }); i >= 0 && err != nil {
		n.writers[i].warned = true
	}
	return err
}

// checkRead keeps a task from reading old bytes where it believes its own writes to be. A service is ended, since it
// might not sync the file for minutes. Any other task would only meet the same full disk again, without using a retry.
func (h *handle) checkRead() error {
	t := h.task
	if t == nil || !h.view.losses.unnoticed(h.inode.ino, t.attempt) {
		return nil
	}
	if t.service {
		t.end(lostAndRead)
	}
	return dc.Errorf(dc.Internal, "read", h.inode.ino.String(), "earlier writes of this task to the file were lost")
}
