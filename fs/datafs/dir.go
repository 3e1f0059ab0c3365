package datafs

import (
	"context"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/datafs/internal/listing"
	"missingos/fs/datafs/internal/losses"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A dirHandle is an open directory.
type dirHandle struct {
	cached  *kernelcache.Listing // nil: the handle bypasses the kernel's cache
	revived bool                 // an earlier daemon has opened it, and may have let it fill that cache

	mu sync.Mutex // held while it is read
	*listing.Dir
}

// liveLister gives a directory that has been removed no entries.
type liveLister struct{ names Names }

func (l liveLister) List(ctx context.Context, dir file.Ino, after string, limit int) ([]file.Entry, error) {
	page, err := l.names.List(ctx, dir, after, limit)
	if err != nil && dc.KindOf(err) == dc.Stale {
		return page, nil
	}
	return page, err
}

// OpenDir implements fuse.RawFileSystem.
func (f *FS) OpenDir(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	ctx, stop, err := f.req.Begin(cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	by, c, err := f.openAs(ctx, &in.InHeader, file.Ino(in.NodeId), fuse.R_OK)
	if err != nil {
		return f.req.Status(ctx, err)
	}
	d, known := &dirHandle{}, []string(nil)
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	who, _ := dc.PrincipalOf(ctx)
	if !f.checkedAtEachRead(who) {
		d.cached, known = f.kernel.OpenListing(c.Attr)
	}
	d.Dir = listing.Open(c.Attr, c.Attr.Ino == file.Root, by, known)
	if d.cached != nil {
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
		if f.kernel.CloseListing(d.cached); d.revived {
			f.kernel.CloseResumed(d.Ino())
		}
		f.cfg.Service.Closed(d.Ino())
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
	ctx, stop, err := f.req.BeginOn(d.Opener(), cancel, &in.InHeader)
	defer stop()
	if err != nil {
		return f.req.Status(ctx, err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	st := f.req.Status(ctx, d.Read(ctx, liveLister{f.cfg.Service}, in.Offset, out))
	if st == fuse.OK && len(out.Bytes()) == 0 &&
		(d.revived || d.cached != nil && !f.kernel.CompleteListing(d.cached, d.Names())) {
		kernelcache.EndUncached(out)
	}
	return st
}

// loseListing answers a READDIR in the middle of a listing that an earlier daemon began.
func (f *FS) loseListing(in *fuse.InHeader) fuse.Status {
	f.taskOf(in.Pid).End(losses.LostDescriptor) // many programs would take the error for the end of the listing
	if f.guest || !f.takenOver {
		return fuse.EBADF
	}
	ctx, stop := f.req.Context(nil, in, dc.OpTimeout)
	defer stop()
	return f.req.Status(ctx, dc.Errorf(dc.Stale, "list", file.Ino(in.NodeId).String(),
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
