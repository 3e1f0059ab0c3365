package datafs

import (
	"bytes"
	"context"

	"missingos/srv/dc/file"
)

// maxSavedTwins is how many twins of a connection the next daemon gets. Of the others it gets checksums.
const maxSavedTwins = 2048

// A savedPage is a twin without its last zeros, or a checksum.
type savedPage struct {
	Off  int64
	Twin []byte `json:",omitempty"`
	Sum  uint64 `json:",omitempty"`
}

func (t *twins) save(view *FS, room *int) (pages []savedPage) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for first, run := range t.sums {
		for i, sum := range run.sums {
			k := pageKey{view, first.off + int64(i)*pageBytes}
			if first.view == view && sum != 0 && t.pages[k] == nil {
				pages = append(pages, savedPage{Off: k.off, Sum: sum})
			}
		}
	}
	for k, tw := range t.pages {
		switch {
		case k.view != view:
		case *room > 0:
			*room--
			pages = append(pages, savedPage{Off: k.off, Twin: bytes.Clone(bytes.TrimRight(tw.data, "\x00"))})
		default:
			pages = append(pages, savedPage{Off: k.off, Sum: sumOf(tw.data)})
		}
	}
	return pages
}

func (n *inode) resumeTwins(view *FS, pages []savedPage) {
	n.twins.mu.Lock()
	defer n.twins.mu.Unlock()
	for _, p := range pages {
		k := pageKey{view, p.Off}
		if p.Sum != 0 {
			n.twins.setSumLocked(k, p.Sum)
		} else if tw := n.twinLocked(k, true); tw != nil {
			copy(tw.data, p.Twin)
		} else {
			n.twins.setSumLocked(k, sumOf(p.Twin))
		}
	}
}

// inheritedPages are those that an earlier daemon has given a kernel. One without a twin or a checksum can be written
// back only if nobody else has changed that part of the file since.
type inheritedPages struct {
	known   bool
	changed []file.Range
}

func (p *inheritedPages) mayLack(page run) bool {
	return p != nil && (!p.known || overlapsAny(p.changed, page))
}

// pagedVersionLocked gives a version of the file of which the pages of the node's own mount lack nothing, or 0.
func (n *inode) pagedVersionLocked() uint64 {
	if count, dropped := n.missed.counts(); count != dropped {
		return 0
	}
	return n.paged
}

// inheritPages notes that the kernel may have pages as of a version, or with 0 of any.
func (n *inode) inheritPages(version uint64) {
	n.twins.mu.Lock()
	n.twins.inherited = &inheritedPages{}
	n.twins.mu.Unlock()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.paged = version
	n.unloaded.Store(true)
}

// checkPages compares the inherited pages with the file's present version, and tells whether they must be dropped.
func (n *inode) checkPages(ctx context.Context, version uint64) (behind bool, err error) {
	n.twins.mu.Lock()
	unchecked := n.twins.inherited
	n.twins.mu.Unlock()
	n.mu.Lock()
	switch {
	case unchecked == nil && n.paged == 0:
		n.paged = version
	case unchecked != nil && n.paged > version: // write-back has lost it
		n.paged = 0
	}
	paged, mappable := n.paged, n.ownMappable
	n.mu.Unlock()
	if unchecked == nil {
		return false, nil
	}
	var checked *inheritedPages
	if behind = paged != version; behind {
		n.shared.Store(true) // pages that are read from now on get twins
		checked = &inheritedPages{}
	}
	if log, ok := n.fs.cfg.Service.(WriteLog); ok && behind && mappable && paged != 0 {
		if checked.changed, checked.known, err = log.Written(ctx, n.ino, paged, version); err != nil {
			return false, err
		}
	}
	n.twins.mu.Lock()
	defer n.twins.mu.Unlock()
	if n.twins.inherited == unchecked {
		n.twins.inherited = checked
	}
	return behind, nil
}
