package datafs

import (
	"context"
	"errors"
	"os"

	"missingos/fs/datafs/internal/unsynced"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A commit is on disk when it returns, and its blocks a second later. A power cut of all nodes between the two may cost what nobody has synced, but not what that
// took the place of: such blocks go to disk before their commit (docs/design/blocks.md#sync-before-commit).

// endangers tells whether losing blocks that are written from off on would cost bytes that may have been synced: those that they replace, or those before
// them in their page, which the kernel reads whole or not at all.
func (n *inode) endangers(ctx context.Context, off int64) (bool, error) {
	a, err := n.fs.cfg.Service.Stat(ctx, n.ino, 0) // as a rule from memory; another node may have made it longer
	return pageStart(off) < a.Size, err
}

func pageStart(off int64) int64 { return off - off%int64(os.Getpagesize()) }

// syncIfEndangering puts the blocks of c on disk if the file has grown into their first page since they were stored.
// It is called once c names its revision, which n.last is not older than. The caller has the turn.
func (n *inode) syncIfEndangering(ctx context.Context, c file.Commit, blocks [][]byte) error {
	n.mu.Lock()
	size := n.last.Size
	n.mu.Unlock()
	if len(blocks) == 0 || pageStart(c.Pieces[0].Off) >= size {
		return nil
	}
	for i, l := range c.Blocks {
		if l.Durable {
			continue
		}
		var err error
		if c.Blocks[i], err = n.fs.cfg.Service.MakeDurable(ctx, n.ino, l, blocks[i]); err != nil {
			return err
		}
	}
	return nil
}

// guardClone makes the source of c durable if its blocks will replace bytes of the target, whoever wrote them.
// It makes c depend on what it has seen: the source as it was synced, or a target that has no such bytes.
func (f *FS) guardClone(ctx context.Context, c *file.Clone) error {
	if !file.MayShareSlot(c.From, c.To) { // it is copied, as any write
		return nil
	}
	target, err := f.cfg.Service.Stat(ctx, c.To, 0)
	if err != nil {
		return err
	}
	source, err := f.cfg.Service.Stat(ctx, c.From, 0)
	switch {
	case err != nil:
		return err
	case source.Layout.Replicas() == 1 && target.Layout.Replicas() > 1: // close promises two nodes
		return dc.Errorf(dc.Unsupported, "clone", c.To.String(), "the source has one copy; copy the data instead")
	case pageStart(c.ToOff) >= target.Size:
		c.IfTo = target.Revision()
		return nil
	}
	if c.IfFrom = source.Revision(); !unsynced.IsFresh(source) {
		return nil
	}
	return f.cfg.Service.SyncBlocks(ctx, c.From, nil)
}

// syncReplacing makes the file of a name durable that is about to take the place of another.
func (f *FS) syncReplacing(ctx context.Context, dir file.Ino, name string, newDir file.Ino, newName string) error {
	a, err := f.cfg.Service.Lookup(ctx, dir, name)
	if err == nil && a.IsRegular() && a.Allocated > 0 && unsynced.IsFresh(a) {
		if _, err = f.cfg.Service.Lookup(ctx, newDir, newName); err == nil {
			if err = f.cfg.Service.SyncBlocks(ctx, a.Ino, nil); f.cfg.Worker && errors.Is(err, dc.Denied) {
				return nil // a file may be renamed by somebody who cannot read it
			}
		}
	}
	if errors.Is(err, dc.NotFound) || errors.Is(err, dc.Stale) { // the rename tells, if that is an error
		return nil
	}
	return err
}

// syncOwn publishes everything and makes it durable. What was refused for good (dc.Stale)
// does not keep what was published before from becoming durable.
func (n *inode) syncOwn(ctx context.Context) error {
	if err := n.begin(ctx); err != nil {
		return err
	}
	wrote := n.dirtySince(0)
	refused := publisher{inode: n, syncing: true}.run(ctx)
	n.end()
	if refused != nil && dc.KindOf(refused) != dc.Stale {
		return refused
	}
	if !wrote || refused != nil { // else the commit has told what others wrote
		if err := n.refresh(ctx); err != nil {
			return err
		}
	}
	n.mu.Lock()
	blocks, all, done := n.unsynced.Begin(n.last, n.content)
	if n.unsynced.Fresh() {
		n.copies.doubts++
	}
	n.mu.Unlock()
	if all || len(blocks) > 0 {
		if err := n.fs.cfg.Service.SyncBlocks(ctx, n.ino, blocks); err != nil {
			return err
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	done()
	return refused
}
