package datafs

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/losses"
	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A writer is a task, or the node's own mount, that has buffered writes to a file.
type writer = writes.Writer[*losses.Task]

// markLocked comes before a write of t is acknowledged.
func (n *inode) markLocked(t *losses.Task) {
	if w := n.writes.Writer(t); w != nil && !w.Marked {
		var err error
		w.Mark, err = n.fs.losses.MarkDirty(t, n.ino)
		w.Marked = err == nil
	}
}

// unmarked tells whether the next daemon would not learn of some buffered write, which must then be published at once.
func (n *inode) unmarked() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.ContainsFunc(n.writes.Writers(), func(w writer) bool { return !w.Marked })
}

// applyLocked follows an event of the buffer.
func (n *inode) applyLocked(e writes.Effects[*losses.Task]) {
	if e.Dropped != nil {
		n.noteDropLocked(e.Lost, e.Dropped)
		n.changedAroundPagesLocked()
	}
	for _, w := range e.Released {
		n.fs.losses.Unmark(w.Mark)
	}
	n.fs.dirtyBytes.Add(e.Growth)
	if now := n.writes.Bytes(); e.Growth != 0 && (now == 0 || now == e.Growth) {
		n.fs.deferred.note(n, now > 0)
	}
}

// dropLocked gives up what is not published. The caller has the turn.
func (n *inode) dropLocked(cause error) { n.applyLocked(n.writes.Drop(cause)) }

// authorLocked gives the tasks among the writers, or nil.
func (n *inode) authorLocked() file.Author {
	var all losses.Tasks
	for _, w := range n.writes.Writers() {
		if w.Task != nil {
			all = append(all, w.Task)
		}
	}
	if len(all) == 0 {
		return nil
	}
	return all
}

// noteDropLocked records a loss for the time after the file is closed.
func (n *inode) noteDropLocked(lost []writer, cause error) {
	kind := dc.KindOf(cause)
	expected := kind == dc.Stale || kind == dc.Denied // its writers know that they must read the file again
	if slices.ContainsFunc(lost, func(w writer) bool { return w.Task.Replaced() }) {
		expected = false
	}
	for _, w := range lost {
		loss := losses.Drop{By: w.Task.ID(), Cause: cause, Warned: w.Warned, Unnoticed: !expected && !w.Warned}
		if kind == dc.Stale {
			loss.Fence = n.writes.Author().Fence
		}
		n.fs.losses.Add(n.ino, loss)
	}
}

// dropRefused gives up the buffered writes if an fsync has failed for each of their writers since, as Linux does after
// a failed write-back. It tells whether they are gone.
func (n *inode) dropRefused(ctx context.Context, cause error) bool {
	if n.begin(ctx) != nil {
		return false
	}
	defer n.end()
	n.mu.Lock()
	reported := n.writes.AllWarned()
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
func (f *FS) losePages(ino file.Ino, by losses.AttemptID) {
	loss := losses.Drop{By: by, Cause: errors.New("a mapped page was not written back")}
	if n := f.open(ino); n != nil {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.writes.CountDrop(loss.Cause)
	}
	f.losses.Add(ino, loss)
}

// fsync makes the file durable. It fails if writes to the file were dropped on this node since the handle's open or
// last fsync, or earlier without any fsync saying so. Errors of write and close do not count as a report: programs
// take those to concern one call.
func (h *handle) fsync(ctx context.Context, cancel <-chan struct{}, in *fuse.InHeader) error {
	n, t := h.inode, h.task
	if err := t.CheckSync(); err != nil {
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
	cause := cmp.Or(n.fs.losses.Report(n.ino, t.ID(), h.condition(), h.lossesAdded), h.dropped)
	h.dropped = nil
	if drops, last := n.writes.Drops(); h.drops != drops {
		h.drops, cause = drops, last
	}
	if cause != nil {
		err = cmp.Or[error](err, dc.Errorf(dc.Internal, "fsync", n.ino.String(),
			"earlier writes to the file on this node were lost (%v); check its content", cause))
	}
	if w := n.writes.Writer(t); w != nil && err != nil {
		w.Warned = true
	}
	return err
}
