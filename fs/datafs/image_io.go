package datafs

import (
	"cmp"
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/extents"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// An Image is the file of a disk, as its holder uses it (docs/design/disks.md). Calls are made as ctx's principal, and
// may be concurrent. After dc.Unavailable, dc.Again, dc.Conflict or dc.NoSpace nothing is lost, and the call may be
// repeated. After any other error, earlier writes may be lost. The calls of a check and a mount are to have
// file.DeleteReserve, which also exempts them from quotas.
type Image struct {
	handle *handle
	token  uint64
	space  *imageSpace
}

// OpenImage opens an image that this node holds under a token. Any earlier Image of it must have been closed.
func (f Files) OpenImage(ctx context.Context, ino file.Ino, token uint64) (*Image, error) {
	c, err := f.fs.cfg.Service.Open(f.fs.node.Here(ctx), ino, fuse.R_OK)
	if err != nil {
		return nil, err
	}
	n := f.fs.acquire(&c)
	i := &Image{handle: &handle{inode: n, losses: n.lossesSoFar()}, token: token, space: new(imageSpace)}
	i.handle.fence.Store(new(file.DiskFence(ino, token)))
	if err := i.checkHeld(); err != nil {
		i.Close()
		return nil, err
	}
	return i, nil
}

// Attr returns the attributes that were heard of last.
func (i *Image) Attr() file.Attr { return i.handle.inode.attr() }

// checkHeld fails once this node has heard of a later holder. It has if it knows any extent that the successor wrote.
func (i *Image) checkHeld() error {
	if d := i.Attr().Disk; !d.Image || d.Token > i.token {
		return dc.Errorf(dc.Stale, "", "", "it has another holder by now")
	}
	if i.Attr().Nlink == 0 {
		return dc.Errorf(dc.Stale, "", "", "its image has been removed")
	}
	return nil
}

func (i *Image) checkRange(off int64, p []byte) error {
	if size := i.Attr().Size; off < 0 || off+int64(len(p)) > size {
		return dc.Errorf(dc.Invalid, "", "", "%d bytes at %d are outside the image of %d bytes", len(p), off, size)
	}
	return nil
}

// ReadAt fills p. It never returns bytes of a later holder, nor old ones in the place of a lost write. dc.Corrupt
// says that a block of this range has no good copy, and that all writes still hold.
func (i *Image) ReadAt(ctx context.Context, p []byte, off int64) error {
	n := i.handle.inode
	_, err := n.read(n.fs.node.Here(ctx), off, p)
	lost := i.handle.told(ctx, nil)
	if lost != nil && dc.KindOf(lost) == dc.Corrupt {
		lost = dc.Errorf(dc.Internal, "", "", "%v", lost)
	}
	return cmp.Or(i.checkHeld(), lost, err, i.checkRange(off, p))
}

// WriteAt buffers a copy of p.
func (i *Image) WriteAt(ctx context.Context, p []byte, off int64) error {
	if err := i.checkRange(off, p); err != nil {
		return err
	}
	ctx = i.handle.inode.fs.node.Here(ctx)
	return i.withRoom(ctx, func() error { return i.write(ctx, p, off) })
}

func (i *Image) write(ctx context.Context, p []byte, off int64) error {
	i.space.mu.Lock()
	defer i.space.mu.Unlock()
	room, err := i.admitLocked(ctx, p, off)
	if err != nil {
		return err
	}
	defer room.Release()
	who, _ := dc.PrincipalOf(ctx)
	err = i.handle.inode.write(ctx, who, i.handle, false, off, p)
	if err == nil && i.space.journal != nil {
		i.space.journal.Written(p, off)
	}
	return err
}

// Flush makes all earlier writes durable. Publishing does that: each lies below the file's size, so its block is synced
// before its commit.
func (i *Image) Flush(ctx context.Context) error {
	n := i.handle.inode
	ctx = n.fs.node.Here(ctx)
	err := i.withRoom(ctx, func() error { return n.flush(ctx) })
	return cmp.Or(i.handle.told(ctx, nil), err, i.checkHeld())
}

// Discard makes a hole from off on, and tells how far it has come towards end.
func (i *Image) Discard(ctx context.Context, off, end int64) (next int64, _ error) {
	n := i.handle.inode
	v, err := n.look(n.fs.node.Here(ctx), off, end)
	if err != nil {
		return 0, err
	}
	next = min(end, v.content.To) // which bounds the extents that one command removes
	empty := false
	for from, to := range extents.Holes(v.content, off, next) {
		empty = from == off && to == next
	}
	if empty && v.local.Empty() {
		return next, nil
	}
	hole := file.Commit{Pieces: []file.Piece{{Off: off, Len: next - off}}}
	return next, i.withRoom(n.fs.node.Here(ctx), func() error { return i.commit(ctx, hole) })
}

// Grow makes the image at least that large.
func (i *Image) Grow(ctx context.Context, sizeBytes int64) error {
	if sizeBytes <= i.Attr().Size {
		return nil
	}
	return i.commit(ctx, file.Commit{Size: sizeBytes})
}

// MarkMade records that the image has a file system, so that it is never formatted again.
func (i *Image) MarkMade(ctx context.Context) error {
	return i.commit(ctx, file.Commit{DiskMade: true})
}

// commit publishes the writes and then c. It is ordered as they are, so a delayed attempt undoes no later write.
func (i *Image) commit(ctx context.Context, c file.Commit) error {
	n := i.handle.inode
	ctx = dc.WithFence(n.fs.node.Here(ctx), i.handle.condition())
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

// Close drops the writes that are not published. A reader of the file may keep the inode, and the next mount on this
// node must not see them.
func (i *Image) Close() {
	n := i.handle.inode
	n.turn <- struct{}{} // whoever has it is done within dc.OpTimeout
	n.mu.Lock()
	n.dropLocked(errClosed)
	n.writes.SetLost(i.handle.condition(), nil)
	n.mu.Unlock()
	n.end()
	n.fs.release(n)
	n.fs.cfg.Service.Closed(n.ino)
}
