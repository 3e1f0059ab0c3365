package writeback

import (
	"context"
	"errors"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// WriteBlock stores a block. With write-back it only names it, and the commit stores it.
func (c *Cache) WriteBlock(ctx context.Context, ino file.Ino, content []byte) (file.Location, error) {
	if !c.Ordered(ctx, ino) {
		return c.Data.WriteBlock(ctx, ino, content)
	}
	return c.NameBlock(content, file.LayoutOf(ctx)), nil
}

// WriteDurable is WriteBlock for a block that must be on disk before its commit, as all are with write-back.
func (c *Cache) WriteDurable(ctx context.Context, ino file.Ino, content []byte) (file.Location, error) {
	if !c.Ordered(ctx, ino) {
		return c.Data.WriteDurable(ctx, ino, content)
	}
	return c.NameBlock(content, file.LayoutOf(ctx)), nil
}

// MakeDurable has a block on disk before its commit.
func (c *Cache) MakeDurable(ctx context.Context, ino file.Ino, l file.Location, content []byte) (file.Location, error) {
	if l.Unstored != nil {
		return l, nil
	}
	return c.Data.MakeDurable(ctx, ino, l, content)
}

// DiscardBlocks gives up blocks that no commit will name.
func (c *Cache) DiscardBlocks(ctx context.Context, blocks []file.Location) {
	unstored := func(l file.Location) bool { return l.Unstored != nil }
	c.Data.DiscardBlocks(ctx, slices.DeleteFunc(slices.Clone(blocks), unstored))
}

// write is change for an entry that names blocks. If that goes to the leader, it stores them and updates them in place.
func (c *Cache) write(ctx context.Context, e *entry, blocks []file.Location) (answered bool, err error) {
	e.blocks = slices.Clone(blocks)
	switch answered, err := c.change(ctx, e); {
	case errors.Is(err, errLost): // dc.Stale keeps the mount from trying again
		return true, dc.Errorf(dc.Stale, "", "", "%v", err)
	case answered:
		return true, err
	}
	var unstored []*file.Location
	for i, l := range blocks {
		if l.Unstored != nil {
			unstored = append(unstored, &blocks[i])
		}
	}
	if len(unstored) == 0 {
		return false, nil
	}
	if err := c.StoreBlocks(ctx, unstored, slices.Repeat(e.inos, len(unstored))); err != nil {
		c.Data.DiscardBlocks(context.WithoutCancel(ctx), blocks)
		return true, err
	}
	for _, l := range unstored {
		l.Unstored = nil
	}
	return false, nil
}

// ReadBlock reads a block, from the log if it has not been committed.
func (c *Cache) ReadBlock(
	ctx context.Context, ino file.Ino, id file.BlockID, nodes []dc.NodeID, off int64, dst []byte,
) (int, error) {
	var content []byte
	c.mu.Lock()
	if c.session != nil {
		content = c.session.blocks[id]
	}
	c.mu.Unlock()
	if content == nil {
		return c.Data.ReadBlock(ctx, ino, id, nodes, off, dst)
	}
	return copy(dst, content[min(off, int64(len(content))):]), nil
}

// SyncBlocks has a file's blocks on disk before any later change. The log sees to that for those that it has named.
func (c *Cache) SyncBlocks(ctx context.Context, ino file.Ino, blocks []file.Location) error {
	held, err := c.read(ctx, ino, func(rows *data.Copy) error {
		in := rows.Bare(ino)
		blocks = nil
		for from := int64(0); from < file.MaxFileBytes; {
			var extents []file.Extent
			extents, from = data.Extents(rows, in, from, int(in.Extents))
			for _, e := range extents {
				if _, logged := c.session.blocks[e.Block]; !logged {
					blocks = append(blocks, file.Location{Block: e.Block, Nodes: e.Nodes})
				}
			}
		}
		return nil
	})
	if err != nil || held && len(blocks) == 0 {
		return err
	}
	return c.Data.SyncBlocks(ctx, ino, blocks)
}

func location(l file.Location) *command.DataLocation {
	return &command.DataLocation{Block: l.Block.Bytes(), Size: uint32(l.Bytes), Nodes: dc.ConvertIDs[uint64](l.Nodes)}
}
