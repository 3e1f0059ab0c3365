package snapshots

import (
	"context"
	"slices"
	"sync"

	"missingos/fs/datafs/internal/blocks"
	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// maxImagePages is how many pages of extents an Image keeps.
const maxImagePages = 256

// An Image is the image of a disk in a snapshot (docs/design/disk-snapshots.md). Calls are made as ctx's
// principal, and may be concurrent. It needs no closing.
type Image struct {
	node   *service.Node
	cache  *blocks.Cache
	handle snapshotHandle
	attr   file.Attr

	mu    sync.Mutex
	pages []*file.Content // the most recently used last
}

// OpenImage opens an image in a snapshot. A full member is refused an untrusted one.
func OpenImage(
	ctx context.Context, node *service.Node, cache *blocks.Cache, ino file.Ino, id file.SnapshotID,
) (*Image, error) {
	i := &Image{node: node, cache: cache}
	i.handle.snapshotFile, i.handle.reader = snapshotFile{id, ino}, node.Snapshotter.InSnapshot(id)
	a, err := i.handle.reader.Stat(node.Here(ctx), ino)
	if err != nil {
		return nil, err
	}
	if !a.Disk.Image || a.Disk.Untrusted && !node.Worker {
		return nil, dc.Errorf(dc.Invalid, "", ino.String(), "it is not an image that this node may mount")
	}
	i.attr = a
	return i, nil
}

// Attr never changes.
func (i *Image) Attr() file.Attr { return i.attr }

// ReadAt fills p. dc.Corrupt says that a block of this range has no good copy.
func (i *Image) ReadAt(ctx context.Context, p []byte, off int64) error {
	if size := i.attr.Size; off < 0 || off+int64(len(p)) > size {
		return dc.Errorf(dc.Invalid, "", "", "%d bytes at %d are outside the image of %d bytes", len(p), off, size)
	}
	ctx = file.WithSnapshot(i.node.Here(ctx), i.handle.snapshot)
	if !i.node.Worker { // each task was checked when it started, and the kernel serves most reads unchecked anyway
		ctx = i.node.AsDaemon(ctx)
	}
	for len(p) > 0 {
		c, err := i.pageAt(ctx, off)
		if err != nil {
			return err
		}
		n := min(int64(len(p)), c.To-off)
		if err := i.handle.readPage(ctx, i.cache, c, off, p[:n]); err != nil {
			return err
		}
		off, p = off+n, p[n:]
	}
	return nil
}

// pageAt returns extents that are known at an offset. A filesystem is read in many places, so it keeps many pages.
func (i *Image) pageAt(ctx context.Context, off int64) (*file.Content, error) {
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
func (i *Image) startFor(off int64) int64 {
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

func (i *Image) knownAt(off int64) *file.Content {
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

func (i *Image) keep(c file.Content) *file.Content {
	i.mu.Lock()
	defer i.mu.Unlock()
	if len(i.pages) == maxImagePages {
		i.pages = slices.Delete(i.pages, 0, 1)
	}
	i.pages = append(i.pages, &c)
	return &c
}
