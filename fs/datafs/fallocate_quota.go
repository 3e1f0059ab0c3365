package datafs

import (
	"context"
	"errors"

	"missingos/fs/datafs/internal/extents"
	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// fallocate reserves room in a quota by filling holes with extents that all lie in one block of zeros. They count like
// any others, and overwriting them adds nothing (docs/design/quotas.md#reserving-room).

// hasByteQuota tells whether any quota may limit the file's bytes.
func (n *inode) hasByteQuota(ctx context.Context) bool {
	_ = n.refresh(ctx) // the change itself reports what is wrong
	return n.quota.LimitsBytes(ctx)
}

// fillHoles fills the holes of [off, end). Before the format of 0.13, keepSize leaves out those beyond the file's end.
func (n *inode) fillHoles(ctx context.Context, off, end int64, keepSize bool) error {
	if err := n.begin(ctx); err != nil {
		return err
	}
	defer n.end()
	if err := n.concerns(dc.FenceOf(ctx), n.publish(ctx)); err != nil {
		return err
	}
	for off < end {
		c, err := n.fs.cfg.Service.Content(ctx, n.ino, off)
		if err != nil {
			return err
		}
		if keepSize && n.fs.cfg.Formats.Check(dc.Format013) != nil {
			end = min(end, c.Attr.Size)
		}
		pieces, next := zeroPieces(&c, off, end)
		commit := file.Commit{
			Ino: n.ino, Mtime: nowNano(), Pieces: pieces, IfUnchanged: c.Attr.Revision(),
			KeepSize: keepSize && end > c.Attr.Size,
		}
		if err := n.commitZeros(ctx, commit); err == nil {
			off = next
		} else if !errors.Is(err, dc.Conflict) { // otherwise another node has written, perhaps into a hole
			return err
		}
	}
	return nil
}

// zeroPieces cuts the first holes of [off, end) into the pieces of one commit, and tells where to go on.
func zeroPieces(c *file.Content, off, end int64) (pieces []file.Piece, next int64) {
	for from, to := range extents.Holes(c, off, end) {
		for ; from < to; from += dc.MaxBlockBytes {
			if len(pieces) == writes.MaxPieces {
				return pieces, from
			}
			pieces = append(pieces, file.Piece{Off: from, Len: min(to-from, dc.MaxBlockBytes)})
		}
	}
	return pieces, c.To
}

// commitZeros stores a block of zeros for the pieces of c, and commits them. The caller has the turn.
func (n *inode) commitZeros(ctx context.Context, c file.Commit) error {
	var longest int64
	for _, p := range c.Pieces {
		longest = max(longest, p.Len)
	}
	if longest == 0 {
		return nil
	}
	l, err := n.fs.cfg.Service.WriteDurable(n.withLayout(ctx), n.ino, make([]byte, longest))
	if err != nil {
		return err
	}
	c.Blocks = []file.Location{l}
	for i := range c.Pieces {
		c.Pieces[i].Block = l.Block
	}
	attr, err := n.fs.cfg.Service.Commit(ctx, c)
	if errors.Is(err, dc.Conflict) {
		n.fs.cfg.Service.DiscardBlocks(ctx, c.Blocks)
	}
	if err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.changedLocked(&c, attr)
	return nil
}
