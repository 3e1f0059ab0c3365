package datafs

import (
	"context"
	"io"

	"missingos/fs/datafs/internal/daemonfs"
	"missingos/fs/datafs/internal/images"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Files is the filesystem for the daemon itself, which must not use its own mount. Paths are below the root; calls are
// made as ctx's principal.
type Files = daemonfs.Files

// Files gives it.
func (f *FS) Files() Files { return f.files }

const (
	trimStep  = 4 * dc.MiB // by which a file outgrows what is to be kept of it
	fillBytes = dc.MiB
)

// daemonCore is the daemonfs.Core of a node.
type daemonCore struct{ fs *FS }

func (d daemonCore) Read(ctx context.Context, c *file.Content, p []byte, off int64) (int, error) {
	published := &inode{fs: d.fs, ino: c.Attr.Ino, last: c.Attr, content: c} // without the buffer of the open file
	return published.read(ctx, off, p)
}

func (d daemonCore) Write(ctx context.Context, c *file.Content, p []byte, off int64) error {
	return d.change(ctx, c, placement{off: off}, p, func(n *inode) error { return n.sync(ctx) })
}

func (d daemonCore) Append(ctx context.Context, c *file.Content, p []byte, keep int64) error {
	return d.change(ctx, c, placement{appending: true}, p, func(n *inode) error {
		if err := n.flush(ctx); err != nil {
			return err
		}
		a := n.attr()
		if a.Allocated < keep+trimStep {
			return nil
		}
		return n.punchHole(ctx, 0, a.Size-keep, false)
	})
}

// change buffers p in a file that programs may have mapped, and calls publish.
func (d daemonCore) change(
	ctx context.Context, c *file.Content, at placement, p []byte, publish func(*inode) error,
) error {
	h := d.fs.daemonHandle(c)
	n := h.inode
	defer d.fs.release(n)
	n.pages.Share()
	n.collectStores(ctx, nil)
	if err := h.bufferBytes(ctx, at, p); err != nil {
		return err
	}
	defer n.afterChange(ctx, nil)
	return h.told(ctx, publish(n))
}

func (d daemonCore) Fill(ctx context.Context, c *file.Content, source io.Reader) error {
	h := d.fs.daemonHandle(c)
	defer d.fs.release(h.inode)
	defer h.inode.afterChange(ctx, nil)
	for off := int64(0); ; {
		p, err := io.ReadAll(io.LimitReader(source, fillBytes))
		if err != nil {
			return err
		}
		if len(p) == 0 {
			return h.told(ctx, h.inode.sync(ctx))
		}
		if err := h.bufferBytes(ctx, placement{off: off}, p); err != nil {
			return err
		}
		off += int64(len(p))
	}
}

func (d daemonCore) OpenImage(c *file.Content, token uint64) (*Image, error) {
	h := d.fs.daemonHandle(c)
	h.fence.Store(new(file.DiskFence(h.inode.ino, token)))
	return images.Open(d.fs.node, imageFile{h}, &h.inode.quota, token)
}

func (d daemonCore) SyncDeferred(ctx context.Context, ino file.Ino) error {
	return d.fs.syncDeferred(ctx, ino)
}

func (d daemonCore) LostName(gone file.Ino) { d.fs.lostName(gone) }

// daemonHandle makes a handle that no kernel has. The caller releases its inode.
func (f *FS) daemonHandle(c *file.Content) *handle {
	n := f.acquire(c)
	return &handle{inode: n, losses: n.lossesSoFar()}
}
