package sim

import (
	"maps"
	"os"
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc/file"
)

var pageBytes = int64(os.Getpagesize())

// beyondEnd is the status of an access to a mapping behind the end of its file.
const beyondEnd = fuse.ERANGE

type page struct {
	off                         int64
	data                        []byte
	upToDate, locked, inTransit bool
	stores                      []*call // that have made it dirty
	unsent                      []*call // stores whose write-back has failed; the next one has their bytes too

	timesLocked int
	waiters     []*int // timesLocked when each began to wait, the longest waiting first
}

// pageLockUnfairness is vm.page_lock_unfairness: how often others can take a page's lock before a waiting thread does.
// Without that bound, a thread that writes part of a page again and again would keep it from being dropped for ever.
const pageLockUnfairness = 5

// lockPage finds or makes the page of an offset, and waits for its lock and its write-back.
func (k *kernel) lockPage(off int64) *page {
	for off -= off % pageBytes; ; {
		if k.pages[off] == nil {
			k.pages[off] = &page{off: off, data: make([]byte, pageBytes)}
		}
		if p := k.pages[off]; k.lockIfPresent(p) {
			return p
		}
	}
}

// lockIfPresent is folio_wait_bit_common, and the check that the page still belongs to the file.
func (k *kernel) lockIfPresent(p *page) bool {
	since := p.timesLocked
	p.waiters = append(p.waiters, &since)
	k.await(func() bool {
		first := p.waiters[0]
		return !p.locked && !p.inTransit && (first == &since || p.timesLocked-*first < pageLockUnfairness)
	})
	p.waiters = slices.DeleteFunc(p.waiters, func(w *int) bool { return w == &since })
	k.changed.Broadcast()
	p.timesLocked++
	p.locked = k.pages[p.off] == p
	return p.locked
}

// pagesIn gives the pages that overlap [from, to), in order.
func (k *kernel) pagesIn(from, to int64) (pages []*page) {
	for _, off := range slices.Sorted(maps.Keys(k.pages)) {
		if off < to && off+pageBytes > from {
			pages = append(pages, k.pages[off])
		}
	}
	return pages
}

// fill gives a page that is up to date, by fuse_read_folio if need be.
func (d *descriptor) fill(off int64) (*page, fuse.Status) {
	if p := d.pages[off-off%pageBytes]; p != nil && p.upToDate {
		return p, fuse.OK
	}
	p := d.lockPage(off)
	defer d.release(&p.locked)
	if p.upToDate {
		return p, fuse.OK
	}
	version := d.attrVersion
	data, st := d.sendRead(p.off, pageBytes, 0)
	d.history.note(d.name, "fill at %d: %v, %v", p.off/cellBytes, cellsOf(data), st)
	if p.upToDate = st.Ok(); !st.Ok() {
		return nil, st
	}
	clear(p.data[copy(p.data, data):])
	end := p.off + int64(len(data))
	if end < min(p.off+pageBytes, d.size) && version == d.attrVersion && !d.resizing { // fuse_short_read
		d.size, d.attrVersion = end, version+1
	}
	return p, fuse.OK
}

// writeThrough is fuse_perform_write. A page that is not up to date ends a request, and stays locked during it.
func (d *descriptor) writeThrough(off int64, data []byte) (end int64, _ fuse.Status) {
	for len(data) > 0 {
		var held *page
		length := 0
		for length < len(data) && held == nil {
			at := off + int64(length)
			p := d.lockPage(at)
			copied := copy(p.data[at-p.off:], data[length:])
			length += copied
			if p.upToDate = p.upToDate || copied == len(p.data); p.upToDate {
				d.release(&p.locked)
			} else {
				held = p
			}
		}
		st := d.sendWrite(off, data[:length], 0)
		if held != nil {
			d.release(&held.locked)
		}
		if !st.Ok() {
			return off, st
		}
		off, data = off+int64(length), data[length:]
	}
	return off, fuse.OK
}

// mmap is fuse_file_mmap. perms are as in /proc.
func (d *descriptor) mmap(perms string) {
	if d.direct {
		d.invalidate(0, file.MaxFileBytes)
	}
	d.mappers = append(d.mappers, d)
	d.showMapping(d.pid, d.ino, perms)
}

// touch gives the mapped bytes from off to the end of their page, after a fault if need be. They can be used until the
// caller next waits.
func (d *descriptor) touch(off int64, stores bool) ([]byte, fuse.Status) {
	for off-off%pageBytes < d.size {
		p, st := d.fill(off)
		if !st.Ok() {
			return nil, st
		}
		d.await(func() bool { return !p.locked && !(stores && p.inTransit) })
		if d.pages[p.off] != p {
			continue
		}
		if stores && len(p.stores) == 0 {
			p.stores = []*call{{kind: store}}
		}
		return p.data[off-p.off:], fuse.OK
	}
	return nil, beyondEnd
}

// store writes one cell through a shared mapping, which the first call makes.
func (d *descriptor) store(c *call) fuse.Status {
	if !slices.Contains(d.mappers, d) {
		d.mmap("rw-s")
	}
	for off := int64(c.from) * cellBytes; off < d.size; {
		p, st := d.fill(off)
		if !st.Ok() {
			return st
		}
		if !d.lockIfPresent(p) { // fuse_page_mkwrite
			continue
		}
		if d.release(&p.locked); off < d.size {
			c.replaced, p.stores = value(p.data[off-p.off]), append(p.stores, c)
			copy(p.data[off-p.off:], c.bytes())
			return fuse.OK
		}
	}
	return beyondEnd
}

// writeBack sends a page if it is dirty. It is clean afterwards, even if that fails.
func (k *kernel) writeBack(p *page) {
	if len(p.stores) == 0 {
		return
	}
	k.acquire(&p.inTransit)
	defer k.release(&p.inTransit)
	k.await(func() bool { return !k.truncating })
	p.stores, p.unsent = append(p.stores, p.unsent...), nil
	if data := slices.Clone(p.data[:max(0, min(pageBytes, k.size-p.off))]); len(data) > 0 {
		c := k.history.begin(&call{kind: writeBack, kernel: k, from: int(p.off / cellBytes), cells: cellsOf(data)})
		k.writingBack++
		k.history.end(c, k.mappers[0].sendWrite(p.off, data, fuse.WRITE_CACHE))
		k.writingBack--
		if !c.status.Ok() {
			k.failures, k.unreported, p.unsent = k.failures+1, fuse.EIO, p.stores
		}
	}
	for _, store := range p.stores {
		store.writtenBack = k.history.now()
	}
	p.stores = nil
}

// clean writes back the dirty pages of a range.
func (k *kernel) clean(from, to int64) {
	for _, p := range k.pagesIn(from, to) {
		if len(p.stores) > 0 && k.lockIfPresent(p) {
			k.release(&p.locked)
			k.writeBack(p)
		}
	}
}

// writeAndWait is filemap_write_and_wait_range.
func (k *kernel) writeAndWait(from, to int64) fuse.Status {
	k.clean(from, to)
	return k.takeError()
}

// takeError is filemap_check_errors.
func (k *kernel) takeError() (st fuse.Status) {
	st, k.unreported = k.unreported, fuse.OK
	return st
}

// invalidate is invalidate_inode_pages2_range.
func (k *kernel) invalidate(from, to int64) {
	for _, p := range k.pagesIn(from, to) {
		if k.lockIfPresent(p) {
			k.writeBack(p)
			delete(k.pages, p.off)
			k.release(&p.locked)
		}
	}
}

// truncatePages is truncate_pagecache.
func (k *kernel) truncatePages(size int64) {
	for _, p := range k.pagesIn(size, file.MaxFileBytes) {
		if k.lockIfPresent(p) {
			if clear(p.data[max(0, size-p.off):]); p.off >= size {
				delete(k.pages, p.off)
			}
			k.release(&p.locked)
		}
	}
}
