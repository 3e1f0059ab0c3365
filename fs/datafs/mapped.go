package datafs

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"os"
	"sync"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

var pageBytes = int64(os.Getpagesize())

// twins are copies of the pages that a kernel was given of a file which it may map for writing while others write to
// it too. The kernel writes back whole pages; a page's twin tells which of its bytes were stored through the mapping.
// This is the multiple-writer protocol of TreadMarks (Keleher et al., USENIX 1994).
type twins struct {
	mu    sync.Mutex
	pages map[pageKey]*twin
	sums  pageSums // of pages for whose twins there was no room
	fills uint64   // counts pages that were read or written

	inherited *inheritedPages // nil once they are known to be right, or have been dropped
}

func (t *twins) emptyLocked() bool { return len(t.pages)+len(t.sums) == 0 && t.inherited == nil }

// pageKey names a page in the cache of one mount.
type pageKey struct {
	view *FS
	off  int64
}

type twin struct {
	data   []byte
	spill  *spillSegment // that data lies in, or nil
	filled uint64        // twins.fills when the kernel last did either
}

// pagesOf yields the offset of each page that p touches when it lies at off, and the part of p in that page.
func pagesOf(off int64, p []byte) iter.Seq2[int64, run] {
	return func(yield func(int64, run) bool) {
		for len(p) > 0 {
			page := off - off%pageBytes
			n := min(int64(len(p)), page+pageBytes-off)
			if !yield(page, run{off, p[:n]}) {
				return
			}
			off, p = off+n, p[n:]
		}
	}
}

// gavePages notes that a mount's kernel has read p, at off, into its cache. While this node is the file's only writer
// that needs no twins, unless the read races with a write: the pages are dropped before another node may write.
func (n *inode) gavePages(view *FS, off int64, p []byte, races bool) {
	if !n.mappable.Load() {
		return
	}
	modes, _, _ := n.claimed()
	wanted := races || n.shared.Load() || !n.writesAlone(view) || modes&file.ClaimBuffer == 0
	t := &n.twins
	t.mu.Lock()
	defer t.mu.Unlock()
	if !wanted && t.emptyLocked() {
		return
	}
	for page, part := range pagesOf(off, p) {
		tw := n.twinLocked(pageKey{view, page}, wanted)
		if t.noteSumLocked(pageKey{view, page}, part, wanted && tw == nil); tw != nil {
			rest := tw.data[part.off-page:]
			clear(rest[copy(rest, part.data):]) // the kernel does the same at the end of the file
		}
	}
}

// writesAlone tells that no other connection of this node has opened the file for writing.
func (n *inode) writesAlone(view *FS) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.pagesInLocked(view)
	return !view.guest && !n.bypassed.Load() || view.guest && p != nil && p.withoutTwins
}

// admitWriter comes before a connection changes the file. The others write back their pages that have no twins.
func (n *inode) admitWriter(ctx context.Context, view *FS) {
	for _, p := range n.allPages() {
		n.mu.Lock()
		drops := p.withoutTwins && p.view != view
		p.withoutTwins = p.withoutTwins && !drops
		n.mu.Unlock()
		if drops {
			n.withKernel(ctx, p.dropPages)
		}
	}
}

// makeTwins gives each page of [from, to) that has no twin one with the file's present bytes. It gives up if those
// cannot be read soon, because a write must not fail for that.
func (n *inode) makeTwins(ctx context.Context, view *FS, from, to int64) {
	if !n.mappable.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, dropWithin)
	defer cancel()
	from -= from % pageBytes
	present := make([]byte, (to-from+pageBytes-1)/pageBytes*pageBytes)
	if _, err := n.read(ctx, from, present); err != nil {
		return
	}
	n.twins.mu.Lock()
	defer n.twins.mu.Unlock()
	for page, part := range pagesOf(from, present) {
		k := pageKey{view, page}
		had := n.twins.pages[k] != nil
		if n.twins.sums.get(k) != 0 {
			continue
		}
		if tw := n.twinLocked(k, true); tw == nil {
			n.twins.noteSumLocked(k, part, true)
		} else if !had { // either way, a drop that is under way now keeps it
			copy(tw.data, part.data)
		}
	}
}

// wrotePages notes that a mount's kernel has p, at off, in its cache, and that the file has it too. mapped says that
// it has written pages back, of which only the file's last can be short.
func (n *inode) wrotePages(view *FS, off int64, p []byte, mapped bool) {
	t, withOthers := &n.twins, view.guest && !n.writesAlone(view) // twins.mu comes after inode.mu
	t.mu.Lock()
	defer t.mu.Unlock()
	wanted := n.mappable.Load() && (n.shared.Load() || withOthers)
	if !wanted && t.emptyLocked() {
		return
	}
	for page, part := range pagesOf(off, p) {
		whole := mapped || int64(len(part.data)) == pageBytes // the kernel keeps a whole page without ever reading it
		tw := n.twinLocked(pageKey{view, page}, wanted && whole)
		if whole { // see sumsAfter for the others
			t.noteSumLocked(pageKey{view, page}, part, wanted && tw == nil)
		}
		if tw != nil {
			copy(tw.data[part.off-page:], part.data)
		}
	}
}

// twinLocked gives the twin of a page that the kernel has just filled. It makes one if that is wanted and allowed.
func (n *inode) twinLocked(k pageKey, wanted bool) *twin {
	t := &n.twins
	tw := t.pages[k]
	if tw == nil {
		if !wanted {
			return nil
		}
		if tw = n.fs.twinStore.take(n.fs.cfg.SpillDir); tw == nil {
			return nil
		}
		if t.pages == nil {
			t.pages = map[pageKey]*twin{}
		}
		t.pages[k] = tw
	}
	t.fills++
	tw.filled = t.fills
	return tw
}

// zeroed notes that a mount's kernel clears [from, to) in its pages, for a truncate or a hole.
func (t *twins) zeroed(view *FS, from, to int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, tw := range t.pages {
		if start, end := max(from-k.off, 0), min(to-k.off, pageBytes); k.view == view && start < end {
			clear(tw.data[start:end])
		}
	}
	t.sums.forgetRange(view, from, to)
}

// forgetTwins frees the twins that are selected by their mount, and by when they were filled.
func (n *inode) forgetTwins(selected func(view *FS, filled uint64) bool) {
	t := &n.twins
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, tw := range t.pages {
		if selected(k.view, tw.filled) {
			n.fs.twinStore.give(tw)
			delete(t.pages, k)
		}
	}
	maps.DeleteFunc(t.sums, func(k pageKey, run *sumRun) bool { return selected(k.view, run.filled) })
}

// dropAllPages is dropPages for all connections.
func (n *inode) dropAllPages(ctx context.Context) (err error) {
	for _, p := range n.allPages() {
		err = cmp.Or(err, p.dropPages(ctx))
	}
	return err
}

// dropPages has the kernel write back the file's dirty pages, and drop all of them.
func (p *connectionPages) dropPages(ctx context.Context) error {
	n := p.file
	if n.fs.suspended.Load() {
		return dc.Errorf(dc.Unavailable, "", n.ino.String(), "the mount is left to the next daemon")
	}
	n.twins.mu.Lock()
	fills := n.twins.fills
	n.twins.mu.Unlock()
	missed, _ := p.missed.counts()
	if err := p.view.dropPagesOf(ctx, n.ino); err != nil {
		return err
	}
	p.missed.covered(missed)
	if !p.view.guest {
		n.twins.mu.Lock()
		n.twins.inherited = nil
		n.twins.mu.Unlock()
	}
	n.forgetTwins(func(view *FS, filled uint64) bool { return view == p.view && filled <= fills })
	return nil
}

// cover tells whether each page that p touches at off has a twin or a checksum.
func (t *twins) cover(view *FS, off int64, p []byte) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for page := range pagesOf(off, p) {
		if k := (pageKey{view, page}); t.pages[k] == nil && t.sums.get(k) == 0 {
			return false
		}
	}
	return true
}

// mergePages gives what is to be written at off for pages that a kernel writes back: the file's present bytes, with
// those laid over them that were stored through the mapping. It ends where the file does. A page that cannot
// be merged stays as the file has it, and conflict says so.
func (n *inode) mergePages(ctx context.Context, view *FS, off int64, p []byte) (_ []byte, conflict, _ error) {
	t := &n.twins
	t.mu.Lock()
	none := t.emptyLocked()
	t.mu.Unlock()
	task := view.task.Load()
	paged, doubted := task.inheritedVersion(n.ino)
	if none && !doubted {
		return p, nil, nil
	}
	if err := n.refresh(ctx); err != nil {
		return nil, nil, err
	}
	merged := make([]byte, len(p))
	size, err := n.read(ctx, off, merged)
	if err != nil {
		return nil, nil, err
	}
	var inherited *inheritedPages
	if doubted && !t.cover(view, off, p) {
		if inherited, err = n.checkTaskPages(ctx, task, paged); err != nil {
			return nil, nil, err
		}
	}
	// Pages that are written back because another node has changed the file were dirty before that change.
	older := n.pagesIn(view) != nil && n.catching.Load() > 0
	t.mu.Lock()
	defer t.mu.Unlock()
	if !view.guest {
		inherited = t.inherited
	}
	for page, part := range pagesOf(off, p) {
		to, tw := merged[part.off-off:], t.pages[pageKey{view, page}]
		if tw == nil {
			sum := t.sums.get(pageKey{view, page})
			if sum == 0 && inherited.mayLack(part) {
				sum = unknownSum
			}
			if !mergeBySum(to[:len(part.data)], part.data, sum) {
				conflict = dc.Errorf(dc.Conflict, "write", n.ino.String(),
					"another writer may have changed the mapped page at %d, and this node lacks the copy "+
						"that tells whose bytes are whose; lock what several writers change", page)
			}
			continue
		}
		for i, stored := range part.data {
			if was := tw.data[part.off-page+int64(i)]; stored != was && (!older || to[i] == was) {
				to[i] = stored
			}
		}
	}
	return merged[:size], conflict, nil
}
