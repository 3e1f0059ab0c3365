package datafs

import (
	"context"
	"errors"
	"os"
	"time"

	"missingos/fs/datafs/internal/losses"
	"missingos/fs/datafs/internal/request"
	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A placement says where a write goes.
type placement struct {
	off       int64
	appending bool
	applied   bool // the writer's kernel applies it to its own pages
	attempt   writes.Attempt
}

// pagesAround gives the whole pages that data touches at off.
func pagesAround(off int64, data []byte) file.Range {
	return file.Range{From: pageStart(off), To: pageStart(off + int64(len(data)+os.Getpagesize()-1))}
}

// write takes p, which is copied. An append goes to the end of the file, wherever that is when it is published.
func (n *inode) write(ctx context.Context, who dc.Principal, h *handle, appending bool, off int64, p []byte) error {
	defer n.beginWrite()()
	return n.writeFrom(ctx, who, h, placement{off: off, appending: appending}, func() ([]byte, error) { return p, nil })
}

// writeFrom is write for bytes that depend on the file's state. prepare is called again if what the attempt reads has
// changed meanwhile. The caller has called beginWrite.
func (n *inode) writeFrom(
	ctx context.Context, who dc.Principal, h *handle, at placement, prepare func() ([]byte, error),
) error {
	fence, waited := h.condition(), false
	w := writes.Write[*losses.Task, *request.Opener]{
		Author: writes.Author[*request.Opener]{Who: who, Open: h.by, Fence: fence},
		Task:   h.task, Silent: h.view == nil, Epoch: h.losses, Off: at.off, Append: at.appending,
	}
	for {
		guarded, err := h.guard(ctx)
		if err != nil {
			return err
		}
		if _, err := h.task.Lease(); err != nil {
			return err
		}
		if err := n.expectWrite(guarded, fence); err != nil {
			return err
		}
		if err := n.takeLost(fence); err != nil {
			return err
		}
		verdict := writes.Taken
		err = n.underClaim(ctx, func(claim writes.Claim) (err error) {
			n.mu.Lock()
			n.writes.Begin(&at.attempt, claim)
			n.mu.Unlock()
			w.Data, err = prepare()
			n.mu.Lock()
			defer n.mu.Unlock()
			if n.writes.End(&at.attempt); err == nil && len(w.Data) > 0 {
				verdict = n.takeLocked(h, &at, &w)
			}
			return err
		})
		switch {
		case err != nil:
			return err
		case verdict == writes.NotHolder:
			return file.RefuseDiskWrite("write", n.ino)
		case verdict == writes.PublishFirst:
			if err := n.makeRoom(ctx, &waited); err != nil && dc.KindOf(err) != dc.Stale { // takeLost reports that
				return err
			}
		case verdict == writes.Repeat:
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return dc.Errorf(dc.Unavailable, "write", n.ino.String(), "other writers kept changing the file")
			}
		case n.fs.dirtyBytes.Load() > maxDirty || n.unmarked():
			return n.flush(ctx)
		default:
			return nil
		}
	}
}

// makeRoom is for a write that was not taken. At first it only waits for the flush under way: a writer that
// publishes by itself fills no buffer meanwhile.
func (n *inode) makeRoom(ctx context.Context, waited *bool) error {
	if err := n.begin(ctx); err != nil {
		return err
	}
	defer n.end()
	if !*waited {
		*waited = true
		return nil
	}
	return n.publish(ctx)
}

// takeLocked offers a write to the buffer, and does what follows from its being taken.
func (n *inode) takeLocked(h *handle, at *placement, w *writes.Write[*losses.Task, *request.Opener]) writes.Verdict {
	w.At, w.Apart = time.Now(), !n.joinsLocked(w.Who, h)
	before, _ := n.writes.DirtyBlocks()
	verdict, effects := n.writes.Take(&at.attempt, w, n.bufferClaim(), n.content)
	if verdict != writes.Taken && verdict != writes.Grown {
		return verdict
	}
	if n.pages.Changed(h.pages, at.applied, verdict == writes.Grown) {
		n.recordPagesLocked()
	}
	n.markLocked(h.task)
	n.applyLocked(effects)
	blocks, publish := n.writes.DirtyBlocks()
	if blocks > before {
		n.writes.SendEarly(n.startEarlyLocked)
	}
	if publish {
		n.flushBehind()
	}
	return verdict
}

// flushBehind starts publishing in the background unless somebody is at it.
func (n *inode) flushBehind() {
	select {
	case n.turn <- struct{}{}:
	default:
		return
	}
	n.fs.done.Go(func() {
		defer n.end()
		ctx := dc.WithPrincipal(context.Background(), dc.System(n.fs.cfg.Node))
		ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		defer cancel()
		if err := (publisher{inode: n, streaming: true}).run(ctx); err != nil {
			n.fs.cfg.Log.Warn("written data could not be published yet", "inode", uint64(n.ino), "err", err)
		}
	})
}
