package datafs

import (
	"context"
	"os"
	"slices"

	"missingos/fs/datafs/internal/losses"
	"missingos/fs/datafs/internal/twins"
	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
)

// writeBack takes pages that were stored to through a mapping. A drop may be waiting for it, so it waits only for
// those of connections that were there first, and only briefly.
func (h *handle) writeBack(ctx context.Context, off int64, data []byte) error {
	n, p := h.inode, h.pages
	h.stored.Store(true)
	if h.clashed.Load() {
		return h.clashError()
	}
	if h.recognize(off, data) && h.reserveSoon(ctx) {
		h.view.failMappers(n)
		return h.refuseReserved("mmap")
	}
	h.awaitEarlier(ctx, pagesAround(off, data))
	var conflict error // of some page; the others are written
	stored := p.Twins.Stores(off, data)
	at := placement{off: off, applied: true, attempt: writes.Attempt{Reads: pagesAround(off, data), Pages: true}}
	err := h.buffer(ctx, at, func() (merged []byte, err error) {
		if err := h.checkPostponed(ctx); err != nil {
			return nil, err
		}
		if !n.ordered() { // they are buffered without the claim, so no grant has checked them
			if err := n.doubtPages(ctx); err != nil {
				return nil, err
			}
		}
		merged, conflict, err = h.mergePages(ctx, off, data)
		if err == nil {
			p.Stored(stored)
		}
		return merged, err
	})
	if err != nil {
		return err
	}
	p.Stored(stored) // again, for the pages that were read meanwhile
	p.Twins.Wrote(off, data, true, p.NeedsTwins())
	h.awaitEarlier(ctx, pagesAround(off, data)) // again, so that a task fails before it can succeed
	n.catchUpLater(n.pages.Outdated(p)...)
	return conflict
}

// mergePages gives what is to be written at off for pages that a kernel writes back: the file's present bytes, with
// those laid over them that were stored through the mapping. It ends where the file does. A page that cannot
// be merged stays as the file has it, and conflict says so.
func (h *handle) mergePages(ctx context.Context, off int64, data []byte) (_ []byte, conflict, _ error) {
	n, p := h.inode, h.pages
	if m := h.view.member(n.ino); m != nil { // nobody else has had these pages
		data = slices.Clone(data)
		m.tag.Translate(off, data)
		return data, nil, nil
	}
	task := p.Key.task.Load()
	paged, doubted := task.InheritedVersion(n.ino)
	if p.Twins.Empty() && !doubted && off+int64(len(data)) <= n.shownSize() { // a truncation may have come first
		return data, nil, nil
	}
	if err := n.refresh(ctx); err != nil {
		return nil, nil, err
	}
	merged := make([]byte, len(data))
	size, err := n.read(ctx, off, merged)
	if err != nil {
		return nil, nil, err
	}
	if err := h.settleClashes(merged[:size], off, data); err != nil {
		return nil, nil, err
	}
	doubt := p.Twins.Doubt()
	if doubted && !p.Twins.Covers(off, data) {
		if doubt, err = n.checkTaskPages(ctx, task, paged); err != nil {
			return nil, nil, err
		}
	}
	if refused := p.Twins.Merge(merged, off, data, doubt, n.pages.StoresAreOlder()); len(refused) > 0 {
		conflict = dc.Errorf(dc.Conflict, "write", n.ino.String(),
			"another writer may have changed the mapped page at %d, and this node lacks the copy "+
				"that tells whose bytes are whose; lock what several writers change", refused[0])
	}
	return merged[:size], conflict, nil
}

// doubtPages is called when the last grant of file.ClaimBuffer may have ended without a recall. Pages without twins
// must then not be written back over what others have changed since.
func (n *inode) doubtPages(ctx context.Context) error {
	for _, p := range n.pages.Conns() {
		for replaced := false; !replaced; {
			was := p.Twins.Doubt() // before the version, so that an older answer does not replace a newer one
			n.mu.Lock()
			version, own := n.last.Version, n.writes.Own(&n.last)
			since, overtaken := p.Overtaken()
			if n.mu.Unlock(); own || !overtaken {
				break
			}
			doubt, err := n.changesSince(ctx, since, version)
			if err != nil {
				return err
			}
			replaced = p.Twins.ReplaceDoubt(was, doubt)
		}
	}
	return nil
}

// changesSince finds out what pages of one version, or with 0 of any, lack of a later one.
func (n *inode) changesSince(ctx context.Context, paged, version uint64) (doubt *twins.Doubt, err error) {
	n.pages.Share() // pages that are read from now on get twins
	doubt = &twins.Doubt{}
	if n.fs.writeLog != nil && paged != 0 && n.pages.Mappable() {
		doubt.Changed, doubt.Known, err = n.writtenByOthers(ctx, paged, version)
	}
	return doubt, err
}

// makeTwins gives each page of [from, to) that has no twin one with the file's present bytes.
func (n *inode) makeTwins(ctx context.Context, p *connPages, from, to int64) {
	if !p.Mappable() {
		return
	}
	from = pageStart(from)
	present := make([]byte, pageStart(to+int64(os.Getpagesize())-1)-from)
	if n.readSoon(ctx, from, present) == nil {
		p.Twins.Complete(from, present)
	}
}

// readSoon is read for a write, which must not fail or wait long because the old bytes are out of reach.
func (n *inode) readSoon(ctx context.Context, off int64, dst []byte) error {
	ctx, cancel := context.WithTimeout(ctx, dropWithin)
	defer cancel()
	_, err := n.read(ctx, off, dst)
	return err
}

// checkTaskPages finds out what the pages of t may lack, given its InheritedVersion. The file has just been refreshed.
func (n *inode) checkTaskPages(ctx context.Context, t *losses.Task, paged uint32) (_ *twins.Doubt, err error) {
	n.mu.Lock()
	version := n.last.Version
	others := slices.ContainsFunc(n.writes.Writers(), func(w writer) bool { return w.Task != t })
	n.mu.Unlock()
	behind := uint64(uint32(version) - paged)
	pages := &twins.Doubt{Known: !others && behind == 0}
	if log := n.fs.writeLog; log != nil && !others && behind > 0 && behind <= version {
		pages.Changed, pages.Known, err = log.Written(ctx, n.ino, version-behind, version)
	}
	return pages, err
}
