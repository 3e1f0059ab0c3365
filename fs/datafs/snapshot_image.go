package datafs

import (
	"context"
	"slices"
	"sync"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// maxImagePages is how many pages of extents a SnapshotImage keeps.
const maxImagePages = 256

// A SnapshotImage is the image of a disk in a snapshot (docs/design/disk-snapshots.md). Calls are made as ctx's
// principal, and may be concurrent. It needs no closing.
type SnapshotImage struct {
	fs     *FS
	handle snapshotHandle
	attr   file.Attr

	mu    sync.Mutex
	pages []*file.Content // the most recently used last
}

// OpenSnapshotImage opens an image that [Files.SnapshotVolume] has found. A full member is refused an untrusted one.
func (f Files) OpenSnapshotImage(ctx context.Context, ino file.Ino, id file.SnapshotID) (*SnapshotImage, error) {
	i := &SnapshotImage{fs: f.fs}
	i.handle.snapshotFile, i.handle.reader = snapshotFile{id, ino}, f.fs.node.Snapshotter.InSnapshot(id)
	a, err := i.handle.reader.Stat(f.fs.node.Here(ctx), ino)
	if err != nil {
		return nil, err
	}
	if !a.Disk.Image || a.Disk.Untrusted && !f.fs.cfg.Worker {
		return nil, dc.Errorf(dc.Invalid, "", ino.String(), "it is not an image that this node may mount")
	}
	i.attr = a
	return i, nil
}

// Attr never changes.
func (i *SnapshotImage) Attr() file.Attr { return i.attr }

// ReadAt fills p. dc.Corrupt says that a block of this range has no good copy.
func (i *SnapshotImage) ReadAt(ctx context.Context, p []byte, off int64) error {
	if size := i.attr.Size; off < 0 || off+int64(len(p)) > size {
		return dc.Errorf(dc.Invalid, "", "", "%d bytes at %d are outside the image of %d bytes", len(p), off, size)
	}
	ctx = file.WithSnapshot(i.fs.node.Here(ctx), i.handle.snapshot)
	if !i.fs.cfg.Worker { // each task was checked when it started, and the kernel serves most reads unchecked anyway
		ctx = i.fs.node.AsDaemon(ctx)
	}
	for len(p) > 0 {
		c, err := i.pageAt(ctx, off)
		if err != nil {
			return err
		}
		n := min(int64(len(p)), c.To-off)
		if err := i.handle.readPage(ctx, i.fs.blocks, c, off, p[:n]); err != nil {
			return err
		}
		off, p = off+n, p[n:]
	}
	return nil
}

// pageAt returns extents that are known at an offset. A filesystem is read in many places, so it keeps many pages.
func (i *SnapshotImage) pageAt(ctx context.Context, off int64) (*file.Content, error) {
	if c := i.knownAt(off); c != nil {
		return c, nil
	}
	// A page begins where it is asked to. An aligned start also serves the reads just before this one.
	c, err := i.handle.reader.Content(ctx, i.handle.ino, i.startFor(off))
	if err == nil && c.To <= off {
		i.keep(c)
		c, err = i.handle.reader.Content(ctx, i.handle.ino, off)
	}
	if err != nil {
		return nil, err
	}
	return i.keep(c), nil
}

// startFor returns the first offset of off's GiB that follows the known pages before off.
func (i *SnapshotImage) startFor(off int64) int64 {
	i.mu.Lock()
	defer i.mu.Unlock()
	start := off - off%dc.GiB
	for _, c := range i.pages {
		if c.To <= off {
			start = max(start, c.To)
		}
	}
	return start
}

func (i *SnapshotImage) knownAt(off int64) *file.Content {
	i.mu.Lock()
	defer i.mu.Unlock()
	for at, c := range slices.Backward(i.pages) {
		if c.From <= off && off < c.To {
			i.pages = append(slices.Delete(i.pages, at, at+1), c)
			return c
		}
	}
	return nil
}

func (i *SnapshotImage) keep(c file.Content) *file.Content {
	i.mu.Lock()
	defer i.mu.Unlock()
	if len(i.pages) == maxImagePages {
		i.pages = slices.Delete(i.pages, 0, 1)
	}
	i.pages = append(i.pages, &c)
	return &c
}
