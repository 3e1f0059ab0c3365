package datafs

import (
	"context"

	"missingos/fs/datafs/internal/images"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// An Image is the file of a disk, as its holder uses it (docs/design/disks.md).
type Image = images.Image

// imageFile is the images.File of a handle whose fence is the holder's token.
type imageFile struct{ h *handle }

func (i imageFile) Attr() file.Attr { return i.h.inode.attr() }

func (i imageFile) Dirty() bool { return i.h.inode.dirtySince(0) }

func (i imageFile) Read(ctx context.Context, p []byte, off int64) error {
	_, err := i.h.inode.read(ctx, off, p)
	return err
}

func (i imageFile) Extents(ctx context.Context, off, end int64) (_ *file.Content, buffered bool, _ error) {
	v, err := i.h.inode.look(ctx, off, end)
	if err != nil {
		return nil, false, err
	}
	return v.content, !v.local.Empty(), nil
}

func (i imageFile) Write(ctx context.Context, p []byte, off int64) error {
	return i.h.bufferBytes(ctx, placement{off: off}, p)
}

func (i imageFile) Flush(ctx context.Context) error { return i.h.inode.flush(ctx) }

// Commit is ordered as the writes are, so a delayed attempt undoes no later write.
func (i imageFile) Commit(ctx context.Context, c file.Commit) error {
	n := i.h.inode
	ctx = dc.WithFence(ctx, i.h.condition())
	if err := n.begin(ctx); err != nil {
		return err
	}
	defer n.end()
	if err := n.publish(ctx); err != nil {
		return err
	}
	c.Ino, c.Mtime = n.ino, nowNano()
	a, err := n.commitInOrder(ctx, c, func(c file.Commit) (file.Attr, error) { return n.fs.cfg.Service.Commit(ctx, c) })
	if err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.changedAroundPagesLocked()
	n.changedLocked(&c, a)
	return nil
}

func (i imageFile) Lost(ctx context.Context) error { return i.h.told(ctx, nil) }

// Close drops the writes because a reader of the file may keep the inode, and the next mount on this node must not see
// them.
func (i imageFile) Close() {
	n := i.h.inode
	n.turn <- struct{}{} // whoever has it is done within dc.OpTimeout
	n.mu.Lock()
	n.dropLocked(errClosed)
	n.writes.SetLost(i.h.condition(), nil)
	n.mu.Unlock()
	n.end()
	n.fs.release(n)
	n.fs.cfg.Service.Closed(n.ino)
}
