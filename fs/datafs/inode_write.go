package datafs

import (
	"context"
	"time"

	"missingos/srv/dc"
)

// A placement says where a write goes.
type placement struct {
	off       int64
	appending bool
	applied   bool // the writer's kernel applies it to its own pages

	// Whole pages also hold bytes that nobody has stored. Without the claim, those are right only in this version.
	pages   bool
	version uint64
}

// write takes p, which is copied. An append goes to the end of the file, wherever that is when it is published.
func (n *inode) write(ctx context.Context, who dc.Principal, h *handle, appending bool, off int64, p []byte) error {
	defer n.beginWrite()()
	return n.writeFrom(ctx, who, h, placement{off: off, appending: appending}, func() ([]byte, error) { return p, nil })
}

// writeFrom is write for bytes that depend on the file's state. Nobody else writes to the file between the last call of
// prepare and the write of what it gave. The caller has called beginWrite.
func (n *inode) writeFrom(
	ctx context.Context, who dc.Principal, h *handle, at placement, prepare func() ([]byte, error),
) error {
	fence, waited := h.condition(), false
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
		taken := false
		err = n.underClaim(ctx, func(buffer uint64) error {
			n.taking <- struct{}{}
			defer func() { <-n.taking }()
			if at.pages {
				at.version = n.attr().Version
			}
			p, err := prepare()
			taken = err == nil && (len(p) == 0 || n.take(who, h, fence, buffer, at, p))
			return err
		})
		if err != nil {
			return err
		}
		if taken {
			break
		}
		if at.pages && n.attr().Version != at.version {
			continue
		}
		if err := n.checkDiskWriter(fence); err != nil {
			return err
		}
		if err := n.makeRoom(ctx, &waited); err != nil && dc.KindOf(err) != dc.Stale { // takeLost reports that
			return err
		}
	}
	if n.fs.dirtyBytes.Load() > maxDirty || n.unmarked() {
		return n.flush(ctx)
	}
	return nil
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

// take buffers p, or says no: something must be published first, h has become stale, the grant buffer is over, or p
// must be prepared again.
func (n *inode) take(
	who dc.Principal, h *handle, fence dc.Fence, buffer uint64, at placement, p []byte,
) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if now, ok := n.mayBufferLocked(); !ok || now != buffer || n.lost[fence] != nil {
		return false
	}
	if at.pages && n.order.unclaimed && n.last.Version != at.version {
		return false
	}
	if h.losses != n.losses || n.counted > 0 && (n.counted+int64(len(p)) > maxInodeDirty || n.fence != fence) {
		return false
	}
	if !n.joinsLocked(who, h) || n.refusesLocked(fence) {
		return false
	}
	grows := at.appending || at.off+int64(len(p)) > max(n.last.Size, n.dirty.end(), n.flushing.end())
	if at.appending {
		if !n.dirty.empty() || !n.flushing.empty() || len(n.tail) > 0 && len(n.tail)+len(p) > maxTail {
			return false
		}
		n.tail = append(n.tail, p...)
	} else {
		if len(n.tail) > 0 || len(n.flushingTail) > 0 {
			return false
		}
		blocks := n.dirty.bytes / dc.MaxBlockBytes
		if n.dirty.write(at.off, p); n.dirty.bytes/dc.MaxBlockBytes > blocks {
			n.sendEarlyLocked()
		}
	}
	if n.pages.Changed(h.pages, at.applied, grows) {
		n.recordPagesLocked()
	}
	now := time.Now()
	if n.counted == 0 {
		n.since = now
		n.order.baseAttr, n.order.baseContent = n.last, n.content
	}
	n.mtime, n.writer, n.writtenBy, n.fence = now.UnixNano(), who, h.by, fence
	if h.view != nil { // the daemon's own writes are acknowledged only when they are published
		n.markLocked(h.task)
	}
	n.accountLocked()
	if n.dirty.bytes >= flushFrom {
		n.flushBehind()
	}
	return true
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
		n.streaming = true
		defer func() { n.streaming = false }()
		if err := n.publish(ctx); err != nil {
			n.fs.cfg.Log.Warn("written data could not be published yet", "inode", uint64(n.ino), "err", err)
		}
	})
}
