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

// bufferBytes is buffer for bytes that come from no kernel.
func (h *handle) bufferBytes(ctx context.Context, at placement, p []byte) error {
	endWrite := h.inode.beginWrite()
	defer endWrite()
	return h.buffer(ctx, at, func() ([]byte, error) { return p, nil })
}

// buffer puts a copy of the bytes that prepare gives into the file's buffer. An append goes to the end of the file,
// wherever that is when it is published. The caller has called beginWrite.
//
//  1. Check that the writer may still write.
//  2. Under the claim, have prepare make the bytes, and offer them to the buffer.
//  3. Act on the buffer's verdict. If it has not taken them, start again.
//
// prepare may read the file. It is called again if what the attempt reads has changed meanwhile.
func (h *handle) buffer(ctx context.Context, at placement, prepare func() ([]byte, error)) error {
	who, _ := dc.PrincipalOf(ctx)
	n, fence, waited := h.inode, h.condition(), false
	w := writes.Write[*losses.Task, *request.Opener]{
		Author: writes.Author[*request.Opener]{Who: who, Open: h.by, Fence: fence},
		Task:   h.task, Silent: h.view == nil, Epoch: h.losses, Off: at.off, Append: at.appending,
	}
	for {
		// 1. The writer must still have its locks, its lease and its tree with write-back, and know of its lost writes.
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

		// 2. prepare runs without the lock. Between Begin and End, the buffer notes the changes to what it reads.
		verdict := writes.Taken
		err = n.underClaim(ctx, func(claim writes.Claim) (err error) {
			n.mu.Lock()
			n.writes.Begin(&at.attempt, claim)
			n.mu.Unlock()
			w.Data, err = prepare()
			n.mu.Lock()
			defer n.mu.Unlock()
			n.writes.End(&at.attempt)
			if err == nil && len(w.Data) > 0 {
				verdict = n.offerLocked(h, &at, &w)
			}
			return err
		})

		// 3. The verdict.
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
		case n.fs.dirtyBytes.Load() > maxDirty || n.unmarked(): // it is taken, and may not stay on this node alone
			return n.flush(ctx)
		default:
			return nil
		}
	}
}

// offerLocked offers a write to the buffer, and does what follows from its being taken.
func (n *inode) offerLocked(h *handle, at *placement, w *writes.Write[*losses.Task, *request.Opener]) writes.Verdict {
	w.At, w.Apart = time.Now(), !n.joinsLocked(w.Who, h)
	before, _ := n.writes.DirtyBlocks()
	verdict, effects := n.writes.Take(&at.attempt, w, n.bufferClaim(), n.content)
	if verdict != writes.Taken && verdict != writes.Grown {
		return verdict
	}

	// Record what the next daemon must know if this one crashes.
	missed := n.pages.Changed(h.pages, at.applied, verdict == writes.Grown)
	if missed {
		n.recordPagesLocked()
	}
	n.markLocked(h.task)
	n.applyLocked(effects)

	// Full blocks leave at once, and enough of them begin a flush.
	blocks, publish := n.writes.DirtyBlocks()
	if blocks > before {
		n.writes.SendEarly(n.startEarlyLocked)
	}
	if publish {
		n.flushBehind()
	}
	return verdict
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
