package datafs

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// maxUnsynced is how many blocks an fsync names. With more it goes through the whole file.
const maxUnsynced = 1024

// unsyncedBlocks knows which published blocks of a file may not be on disk. It is under inode.mu.
type unsyncedBlocks struct {
	last            []file.Location // of those that this node has committed
	commits, synced int             // how many blocks have been committed, and how many of those are on disk
	durable         file.BlockID    // the last that was on disk before its commit
	tracked         file.Revision   // up to here, last and fresh account for all blocks that are not on disk
	fresh           bool            // opened soon after a change, or cloned into, so any block may be among them
	clones          int             // into the file
}

func (u *unsyncedBlocks) opened(a file.Attr) {
	u.fresh, u.tracked = u.fresh || isFresh(a), a.Revision()
}

func (u *unsyncedBlocks) cloned() { u.fresh, u.clones = true, u.clones+1 }

func (u *unsyncedBlocks) add(l file.Location) {
	if l.Durable {
		u.durable = l.Block
		return
	}
	u.last, u.commits = append(u.last, l), u.commits+1
	u.trim()
}

// trim forgets blocks that are on disk, and the oldest of too many.
func (u *unsyncedBlocks) trim() {
	u.last = u.last[max(0, len(u.last)-min(u.commits-u.synced, maxUnsynced)):]
}

// trackCommit takes in a commit that was conditioned on a revision, so that only compactions can lie between the two.
func (u *unsyncedBlocks) trackCommit(before, after file.Revision) {
	if before.Version != 0 && u.tracked.SameBytes(before) {
		u.tracked = after
	}
}

// trackOwn takes in any change by this node. It is tracked if no other change came between the last one known and it.
func (u *unsyncedBlocks) trackOwn(known, after file.Revision) {
	if after.Version == u.tracked.Version+1 || after.Version == known.Version+1 && u.tracked.SameBytes(known) {
		u.tracked = after
	}
}

// begin gives the blocks that an fsync of the version a must sync, or says that it is all. c may be nil. done is called
// under the lock if that has succeeded.
func (u *unsyncedBlocks) begin(a file.Attr, c *file.Content) (blocks []file.Location, all bool, done func()) {
	covered, commits, clones := a.Revision(), u.commits, u.clones
	done = func() {
		u.synced, u.fresh = max(u.synced, commits), u.fresh && u.clones != clones
		if u.trim(); covered.Version > u.tracked.Version {
			u.tracked = covered
		}
	}
	u.fresh = u.fresh || !u.tracked.SameBytes(covered) && isFresh(a) // others have written since the last one
	whole := c != nil && c.Attr.Version == a.Version && c.From == 0 && c.To >= c.Attr.Size
	switch {
	case u.commits-u.synced > len(u.last), u.fresh && !whole:
		return nil, true, done
	case !u.fresh:
		return slices.Clone(u.last), false, done
	}
	for _, e := range c.Extents {
		if e.Block != u.durable {
			blocks = append(blocks, file.Location{Block: e.Block, Nodes: e.Nodes})
		}
	}
	return blocks, false, done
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
	blocks, all, done := n.unsynced.begin(n.last, n.content)
	if n.unsynced.fresh {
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
