package datafs

import (
	"context"
	"strings"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	dirPage  = 512 // entries fetched at once
	firstOff = 2   // "." and ".." come before the entries
)

// A lister gives the pages of a directory.
type lister interface {
	List(ctx context.Context, dir file.Ino, after string, limit int) ([]file.Entry, error)
}

// A dirHandle is an open directory. It holds one page of entries, and the meaning of the offsets that it gave out.
type dirHandle struct {
	ino     file.Ino
	parent  file.Ino
	root    bool // it is the root directory, live or in a snapshot
	by      *opener
	listing *kernelcache.Listing // nil: the handle bypasses the kernel's cache
	revived bool                 // an earlier daemon has opened it, and may have let it fill that cache

	mu        sync.Mutex
	positions positions
	next      uint64       // the offset at which held begins; 0: nothing is held
	held      []file.Entry // fetched, and not yet given to the kernel
	more      bool         // there may be entries after held
	from      string       // no entry before this name is left to give
}

// OpenDir implements fuse.RawFileSystem.
func (f *FS) OpenDir(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	ctx, stop, err := f.begin(cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.status(ctx, err)
	}
	by, c, err := f.openAs(ctx, &in.InHeader, file.Ino(in.NodeId), fuse.R_OK)
	if err != nil {
		return f.status(ctx, err)
	}
	d := &dirHandle{ino: c.Attr.Ino, parent: c.Attr.Parent, by: by, root: c.Attr.Ino == file.Root}
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	who, _ := dc.PrincipalOf(ctx)
	if !f.checkedAtEachRead(who) {
		d.listing, d.positions.names = f.kernel.OpenListing(c.Attr)
	}
	if d.listing != nil {
		out.OpenFlags |= fuse.FOPEN_CACHE_DIR
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.last++
	f.dirs[f.last] = d
	out.Fh = f.last
	return fuse.OK
}

// ReleaseDir implements fuse.RawFileSystem.
func (f *FS) ReleaseDir(in *fuse.ReleaseIn) {
	f.mu.Lock()
	d := f.dirs[in.Fh]
	delete(f.dirs, in.Fh)
	f.mu.Unlock()
	if d != nil {
		if f.kernel.CloseListing(d.listing); d.revived {
			f.kernel.CloseResumed(d.ino)
		}
		f.cfg.Service.Closed(d.ino)
	}
}

// ReadDir implements fuse.RawFileSystem.
func (f *FS) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	f.mu.Lock()
	d := f.dirs[in.Fh]
	f.mu.Unlock()
	if d == nil && (f.guest || f.takenOver) && in.Offset == 0 {
		return f.reopenDir(cancel, in, out)
	} else if d == nil {
		return f.loseListing(&in.InHeader)
	}
	ctx, stop, err := f.beginOn(d.by, cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.status(ctx, err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	st := f.status(ctx, d.read(ctx, f.cfg.Service, in.Offset, out))
	if st == fuse.OK && len(out.Bytes()) == 0 &&
		(d.revived || d.listing != nil && !f.kernel.CompleteListing(d.listing, d.positions.names)) {
		kernelcache.EndUncached(out)
	}
	return st
}

// loseListing answers a READDIR in the middle of a listing that an earlier daemon began.
func (f *FS) loseListing(in *fuse.InHeader) fuse.Status {
	f.taskOf(in.Pid).end(lostDescriptor) // many programs would take the error for the end of the listing
	if f.guest || !f.takenOver {
		return fuse.EBADF
	}
	ctx, stop := f.context(nil, in, dc.OpTimeout)
	defer stop()
	return f.status(ctx, dc.Errorf(dc.Stale, "list", file.Ino(in.NodeId).String(),
		"the node's daemon ended in the middle of the listing; list the directory from its start"))
}

// reopenDir begins a listing on a handle that an earlier daemon gave out. The kernel sends one READDIR at a time for
// it.
func (f *FS) reopenDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	var opened fuse.OpenOut
	if st := f.OpenDir(cancel, &fuse.OpenIn{InHeader: in.InHeader}, &opened); st != fuse.OK {
		return st
	}
	f.mu.Lock()
	f.dirs[in.Fh] = f.dirs[opened.Fh]
	f.dirs[in.Fh].revived = true
	delete(f.dirs, opened.Fh)
	f.mu.Unlock()
	return f.ReadDir(cancel, in, out)
}

// read fills out from an offset on. The lock is held while pages are fetched: one listing has one reader.
func (d *dirHandle) read(ctx context.Context, names lister, off uint64, out *fuse.DirEntryList) error {
	if off == 0 && !out.AddDirEntry(fuse.DirEntry{Name: ".", Ino: uint64(d.ino), Mode: file.Dir, Off: 1}) {
		return nil
	}
	if off < firstOff {
		d.start("") // rewinddir(3) sees the directory as it is now
		if err := d.fill(ctx, names); err != nil {
			return err
		}
		d.next = d.positions.offset(d.nameAt(0), firstOff)
		if !out.AddDirEntry(fuse.DirEntry{Name: "..", Ino: uint64(max(d.parent, 1)), Mode: file.Dir, Off: d.next}) {
			return nil
		}
	} else if off != d.next {
		if err := d.seek(ctx, names, off); err != nil {
			return err
		}
	}
	for {
		if err := d.fill(ctx, names); err != nil || len(d.held) == 0 {
			return err
		}
		e, next := d.held[0], d.positions.offset(d.nameAt(1), d.next+1)
		if !out.AddDirEntry(fuse.DirEntry{Name: e.Name, Ino: uint64(e.Attr.Ino), Mode: e.Attr.Mode, Off: next}) {
			return nil
		}
		d.advance(next)
	}
}

// start makes the listing go on at the first name that is not before from.
func (d *dirHandle) start(from string) { d.from, d.held, d.more, d.next = from, nil, true, 0 }

// advance passes the first held entry; next is the offset after it.
func (d *dirHandle) advance(next uint64) { d.from, d.held, d.next = d.nameAt(1), d.held[1:], next }

// nameAt is the name of held entry i. Just after the last entry it is the lowest name that could follow.
func (d *dirHandle) nameAt(i int) string {
	switch {
	case i < len(d.held):
		return d.held[i].Name
	case i == 0:
		return d.from
	}
	return d.held[i-1].Name + "\x01"
}

// seek goes to an offset. One that this handle does not remember is reached by counting entries from the nearest one
// that it does, so an offset from another descriptor works as long as the directory has not changed.
func (d *dirHandle) seek(ctx context.Context, names lister, off uint64) error {
	from, at := d.positions.nearest(off)
	d.start(from)
	for ; ; at++ {
		if err := d.fill(ctx, names); err != nil {
			return err
		}
		d.positions.offset(d.nameAt(0), at)
		if at == off || len(d.held) == 0 {
			d.next = off
			return nil
		}
		d.advance(0)
	}
}

// fill fetches until two entries are held or there are no more: the offset that goes with an entry names the one
// after it. A directory that has been removed has no entries.
func (d *dirHandle) fill(ctx context.Context, names lister) error {
	for after := ""; d.more && len(d.held) < 2; {
		if len(d.held) > 0 {
			after = max(after, d.held[0].Name)
		} else {
			after = max(after, nameBefore(d.from))
		}
		page, err := names.List(ctx, d.ino, after, dirPage)
		if err != nil && (dc.KindOf(err) != dc.Stale || d.ino&snapshotBit != 0) { // a dropped snapshot is not empty
			return err
		}
		if d.more = len(page) == dirPage; d.more {
			after = page[dirPage-1].Name
		}
		for _, e := range page {
			if e.Name >= d.from && (!d.root || e.Name != file.JobsDir) {
				d.held = append(d.held, e)
			}
		}
	}
	return nil
}

// nameBefore gives a string that sorts before name, with no valid name between the two.
func nameBefore(name string) string {
	if name == "" {
		return ""
	}
	last := len(name) - 1
	if name[last] <= 1 {
		return name[:last]
	}
	return name[:last] + string([]byte{name[last] - 1}) + strings.Repeat("\xff", max(0, nameMax-len(name)))
}
