package datafs

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/request"
	"missingos/fs/datafs/internal/twins"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// maxSavedTwins is how many twins of a connection the next daemon gets. Of the others it gets checksums.
const maxSavedTwins = 2048

// A savedPage is a twin without its last zeros, or a checksum.
type savedPage struct {
	Off  int64
	Twin []byte `json:",omitempty"`
	Sum  uint64 `json:",omitempty"`
}

// pagesRecord is the id of the record that tells what the pages of a file are based on. No handle has that number.
func pagesRecord(ino file.Ino) uint64 { return uint64(ino) | 1<<63 }

func (n *inode) recordPages() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.recordPagesLocked()
}

// recordPagesLocked tells the next daemon of which version the pages that may be stored to lack nothing. A version that
// is too low only causes needless doubt.
func (n *inode) recordPagesLocked() {
	for _, p := range n.pages.Conns() {
		switch version := p.Version(); {
		case !p.Mappable():
		case p.Key.guest && version != 0:
			p.Key.task.Load().PagesHave(n.ino, version)
		case p.Key.ownRecords() != nil && n.recorded != version+1:
			putRecord(n.fs.records, pagesRecord(n.ino), savedState{Files: []savedFile{{Ino: n.ino, Paged: version}}})
			n.recorded = version + 1
		}
	}
}

func (n *inode) forgetPagesRecord() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.recorded != 0 {
		n.fs.records.Remove(pagesRecord(n.ino))
	}
}

// inheritPagesLocked notes that the kernel may have pages as of a version, or with 0 of any. A task's mark says what
// its pages may lack, and for the node's own mount checkPages finds that out.
func (n *inode) inheritPagesLocked(p *connPages, version uint64) {
	p.Inherit(version)
	if !p.Key.guest {
		p.Twins.ReplaceDoubt(p.Twins.Doubt(), &twins.Doubt{})
		n.unloaded.Store(true)
	}
}

// resumePages takes in what an earlier daemon has said of a handle's pages. first is true for one handle of each file.
func (h *handle) resumePages(s savedHandle, of savedFile, first bool) {
	f, n := h.view, h.inode
	if first {
		for _, page := range of.Pages {
			h.pages.Twins.Restore(twins.Page(page))
		}
	}
	n.mu.Lock()
	if !f.guest && (s.Paging || h.isCached() || s.Flags&request.OpenExec != 0 || h.pageUse().Maps) {
		n.inheritPagesLocked(h.pages, of.Paged)
		n.recordPagesLocked()
	}
	n.mu.Unlock()
	if s.Paging && !f.guest || h.isCached() || f.guest && h.pages.Follows() {
		h.record(recordedPages)
		n.pagedBy.Store(h.by)
		n.paging.Store(true)
		n.inUse.Or(uint32(file.ClaimCache))
	}
}

// checkPages compares the inherited pages of the node's own mount with the file's present version.
func (n *inode) checkPages(ctx context.Context, version uint64) error {
	for _, p := range n.pages.Conns() {
		p.Loaded(version)
	}
	p := n.pages.Conn(n.fs.own)
	if p == nil {
		return nil
	}
	unchecked, paged := p.Twins.Doubt(), p.Version()
	if unchecked == nil || paged == version {
		p.Twins.ReplaceDoubt(unchecked, nil)
		return nil
	}
	checked, err := n.changesSince(ctx, paged, version)
	if err != nil {
		return err
	}
	p.Twins.ReplaceDoubt(unchecked, checked)
	return nil
}

// dropInheritedPages is for a task's connection after a crash. A handle that is only mapped or spliced from makes no
// request, so nothing else would tell this daemon to keep its pages current.
func (f *FS) dropInheritedPages(inos []file.Ino) {
	for _, ino := range inos {
		// EIO says that no leader answers. After other errors, the file or the task is gone.
		for errors.Is(f.dropPagesOf(f.life, ino), unix.EIO) && retry.Sleep(f.life, reclaimLook) {
		}
	}
}
