package images

import (
	"cmp"
	"context"

	"missingos/fs/datafs/internal/extents"
	"missingos/fs/datafs/internal/quota"
	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A File is the open file of an image. All its writes and commits are made under the holder's token.
type File interface {
	// Attr returns the attributes that were heard of last.
	Attr() file.Attr
	// Dirty tells whether writes are buffered.
	Dirty() bool
	// Read fills p from off on, with the buffered writes.
	Read(ctx context.Context, p []byte, off int64) error
	// Extents gives committed content that is known at off, and tells whether writes are buffered in [off, end).
	Extents(ctx context.Context, off, end int64) (_ *file.Content, buffered bool, _ error)
	// Write buffers a copy of p.
	Write(ctx context.Context, p []byte, off int64) error
	// Flush publishes the buffered writes.
	Flush(ctx context.Context) error
	// Commit publishes them, and then c.
	Commit(ctx context.Context, c file.Commit) error
	// Lost returns an error if writes have been lost.
	Lost(ctx context.Context) error
	// Close drops the buffered writes, and releases the file.
	Close()
}

// An Image is the file of a disk, as its holder uses it (docs/design/disks.md). Calls are made as ctx's principal, and
// may be concurrent. After dc.Unavailable, dc.Again, dc.Conflict or dc.NoSpace nothing is lost, and the call may be
// repeated. After any other error, earlier writes may be lost. The calls of a check and a mount are to have
// file.DeleteReserve, which also exempts them from quotas.
type Image struct {
	node  *service.Node
	file  File
	quota *quota.File
	token uint64
	space *imageSpace
}

// Open takes over a file that this node holds under a token. If it fails, it has closed the file.
func Open(node *service.Node, f File, room *quota.File, token uint64) (*Image, error) {
	i := &Image{node: node, file: f, quota: room, token: token, space: new(imageSpace)}
	if err := i.checkHeld(); err != nil {
		i.Close()
		return nil, err
	}
	return i, nil
}

// Attr returns the attributes that were heard of last.
func (i *Image) Attr() file.Attr { return i.file.Attr() }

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
	err := i.file.Read(i.node.Here(ctx), p, off)
	lost := i.file.Lost(ctx)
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
	ctx = i.node.Here(ctx)
	return i.withRoom(ctx, func() error { return i.writeInQuota(ctx, p, off) })
}

func (i *Image) writeInQuota(ctx context.Context, p []byte, off int64) error {
	i.space.mu.Lock()
	defer i.space.mu.Unlock()
	room, err := i.admitLocked(ctx, p, off)
	if err != nil {
		return err
	}
	defer room.Release()
	err = i.file.Write(ctx, p, off)
	if err == nil && i.space.journal != nil {
		i.space.journal.Written(p, off)
	}
	return err
}

// Flush makes all earlier writes durable. Publishing does that: each lies below the file's size, so its block is synced
// before its commit.
func (i *Image) Flush(ctx context.Context) error {
	ctx = i.node.Here(ctx)
	err := i.withRoom(ctx, func() error { return i.file.Flush(ctx) })
	return cmp.Or(i.file.Lost(ctx), err, i.checkHeld())
}

// Discard makes a hole from off on, and tells how far it has come towards end.
func (i *Image) Discard(ctx context.Context, off, end int64) (next int64, _ error) {
	ctx = i.node.Here(ctx)
	content, buffered, err := i.file.Extents(ctx, off, end)
	if err != nil {
		return 0, err
	}
	next = min(end, content.To) // which bounds the extents that one command removes
	empty := false
	for from, to := range extents.Holes(content, off, next) {
		empty = from == off && to == next
	}
	if empty && !buffered {
		return next, nil
	}
	hole := file.Commit{Pieces: []file.Piece{{Off: off, Len: next - off}}}
	return next, i.withRoom(ctx, func() error { return i.file.Commit(ctx, hole) })
}

// Grow makes the image at least that large.
func (i *Image) Grow(ctx context.Context, sizeBytes int64) error {
	if sizeBytes <= i.Attr().Size {
		return nil
	}
	return i.file.Commit(i.node.Here(ctx), file.Commit{Size: sizeBytes})
}

// MarkMade records that the image has a file system, so that it is never formatted again.
func (i *Image) MarkMade(ctx context.Context) error {
	return i.file.Commit(i.node.Here(ctx), file.Commit{DiskMade: true})
}

// Close drops the writes that are not published.
func (i *Image) Close() { i.file.Close() }
