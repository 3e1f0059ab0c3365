package datafs

import (
	"context"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc/file"
)

const (
	// maxPageReads bounds missedWrites.reads. It is far more than are served while one write is on its way here.
	maxPageReads = 2048
	// heldPageWait is how long a write waits for a drop of pages if it may itself hold one of them.
	heldPageWait = 2 * time.Millisecond
)

// missedWrites counts writes of this node that the pages of a connection may lack.
//
// The kernel copies a write into a cached page and unlocks the page before it sends the request. If the page is dropped
// and read again in between, it lacks the write. So do all pages after a write that bypasses them. The kernel's check
// of mtime before each read does not always catch that: it discards attributes that another request has overtaken, and
// it stores a new mtime before it drops the pages. So the daemon drops them before it answers that check.
type missedWrites struct {
	mu      sync.Mutex
	writing pageUse   // the write through the cache that is under way; the kernel sends those one at a time
	reads   []pageUse // since the last one ended
	count   uint64
	dropped uint64 // count when the last finished drop of pages began
}

// A pageUse is a request that reads or writes the pages of [from, to).
type pageUse struct {
	thread   uint32 // 0: unknown
	from, to int64
}

// mayRace tells whether a read may have filled a page between the kernel's copy of the write w and its request. A read
// by the same thread cannot, because its pages stay locked until it is answered.
func (w pageUse) mayRace(r pageUse) bool {
	return (r.thread != w.thread || w.thread == 0) && r.from < w.to && w.from < r.to
}

// readingPages is called before the content for r is looked up. It tells whether r races with the write under way.
func (m *missedWrites) readingPages(r pageUse) (races bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.reads) == maxPageReads { // a write can wait long for a claim, so keep those that race with it
		first := slices.IndexFunc(m.reads, m.writing.mayRace)
		if first > 0 {
			m.reads[0] = m.reads[first]
		}
		m.reads = slices.Delete(m.reads, 1, maxPageReads/2)
	}
	m.reads = append(m.reads, r)
	return m.writing.mayRace(r)
}

// beginWrite tells whether a read has raced with w so far.
func (m *missedWrites) beginWrite(w pageUse) (raced bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.writing = w
	return slices.ContainsFunc(m.reads, w.mayRace)
}

// endWrite tells whether a read has raced with the write under way, and counts it if so.
func (m *missedWrites) endWrite() (raced bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if raced = slices.ContainsFunc(m.reads, m.writing.mayRace); raced {
		m.count++
	}
	m.reads, m.writing = m.reads[:0], pageUse{}
	return raced
}

// counts gives the number of missed writes so far, and how many of them the pages are known to have.
func (m *missedWrites) counts() (count, dropped uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.count, m.dropped
}

// covered notes that the pages were dropped after count writes had been missed.
func (m *missedWrites) covered(count uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.dropped = max(m.dropped, count)
}

// writeThrough has write take data, which the kernel has copied into its pages at off.
func (p *connectionPages) writeThrough(
	ctx context.Context, thread uint32, off int64, data []byte, write func() error,
) error {
	w := pageUse{thread, off, off + int64(len(data))}
	p.filling()
	if p.missed.beginWrite(w) { // without twins, a store to a page that lacks the write would undo it
		p.file.makeTwins(ctx, p.view, w.from, w.to)
	}
	err := write()
	if p.missed.endWrite() {
		p.dropAfterRace(ctx, w)
	} else if err == nil {
		p.file.wrotePages(p.view, off, data, false)
	}
	return err
}

// dropAfterRace drops the pages without waiting for a read, because mappings and splice(2) use them unchecked. Until it
// has, a store of the bytes that w replaced looks like a page that lacks w, so the write waits for it. But the kernel
// keeps a page locked for the write if it has only a part of that page, and then the drop waits for the write.
func (p *connectionPages) dropAfterRace(ctx context.Context, w pageUse) {
	ctx, cancel := context.WithTimeout(ctx, w.waitsForDrop())
	defer cancel()
	p.file.withKernel(ctx, p.catchUp)
}

// waitsForDrop gives the longest time for which the write w may wait for a drop of pages.
func (w pageUse) waitsForDrop() time.Duration {
	if w.to%pageBytes != 0 || w.to-w.from < pageBytes {
		return heldPageWait
	}
	return dropWithin
}

// wroteAroundPages is called when reads show a write that bypassed the pages of all connections but through.
func (n *inode) wroteAroundPages(through *FS) {
	for _, p := range n.allPages() {
		if p.view != through && (n.paging.Load() || n.mappable.Load()) {
			p.missed.mu.Lock()
			p.missed.count++
			p.missed.mu.Unlock()
			n.mu.Lock()
			p.around++
			p.recordLocked()
			n.mu.Unlock()
		}
	}
}

// truncatedPages is called when a connection has changed the file's size, which its kernel applies to its pages too.
func (n *inode) truncatedPages(view *FS, a file.Attr) {
	view.task.Load().madeVersion(n.ino, a.Version)
	p := n.pagesIn(view)
	p.notePageEnd(a.Size)
	n.mu.Lock()
	defer n.mu.Unlock()
	if p != nil {
		p.advanceLocked(a.Version-1, a.Version)
	}
}

// catchUp has the kernel drop its pages if they may lack a change by another node, or a write of this one. Callers
// that wait at the same time share one drop.
func (p *connectionPages) catchUp(ctx context.Context) error {
	state, missed := p.present()
	if p.have(state, missed) {
		return nil
	}
	select {
	case p.dropTurn <- struct{}{}:
		defer func() { <-p.dropTurn }()
	case <-ctx.Done():
		return dropError(p.file.ino, ctx.Err())
	}
	if p.have(state, missed) {
		return nil
	}
	state, _ = p.present()
	if err := p.dropAndResize(ctx); err != nil {
		return err
	}
	p.file.mu.Lock()
	defer p.file.mu.Unlock()
	p.paged, p.pagedAround = max(p.paged, state.version), state.around
	p.recordLocked()
	return nil
}

func (p *connectionPages) present() (_ fileState, missed uint64) {
	missed, _ = p.missed.counts()
	p.file.mu.Lock()
	defer p.file.mu.Unlock()
	return p.stateLocked(), missed
}

func (p *connectionPages) have(state fileState, missed uint64) bool {
	_, dropped := p.missed.counts()
	p.file.mu.Lock()
	defer p.file.mu.Unlock()
	return p.paged >= state.version && dropped >= missed && (p.pagedAround >= state.around || len(p.cached) == 0)
}

// beforeCachedRead is called when the kernel checks the attributes of an open file. It cannot wait long: lseek(2) holds
// the inode's lock during that check, and the drop can need that lock. Then the kernel's check of mtime has to do.
func (n *inode) beforeCachedRead(ctx context.Context) {
	if count, dropped := n.missed.counts(); count == dropped && !n.behind() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, dropWithin)
	defer cancel()
	if err := n.catchUp(ctx); err != nil {
		n.fs.cfg.Log.Debug("cannot drop the kernel's cached pages", "inode", uint64(n.ino), "err", err)
	}
}
