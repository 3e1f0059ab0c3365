package unsynced

import (
	"slices"
	"time"

	"missingos/srv/dc/file"
)

// maxUnsynced is how many blocks an fsync names. With more it goes through the whole file.
const maxUnsynced = 1024

// FreshFor is how long after a write its blocks are not assumed to be on disk.
const FreshFor = time.Minute

// IsFresh tells whether blocks of a file may not be on disk yet.
func IsFresh(a file.Attr) bool { return time.Since(time.Unix(0, a.Ctime)) < FreshFor }

// Blocks knows which published blocks of a file may not be on disk. The zero value has none.
type Blocks struct {
	last            []file.Location // of those that this node has committed
	commits, synced int             // how many blocks have been committed, and how many of those are on disk
	durable         file.BlockID    // the last that was on disk before its commit
	tracked         file.Revision   // up to here, last and fresh account for all blocks that are not on disk
	fresh           bool            // opened soon after a change, or cloned into, so any block may be among them
	clones          int             // into the file
}

// Opened takes in what an open has found.
func (u *Blocks) Opened(a file.Attr) {
	u.fresh, u.tracked = u.fresh || IsFresh(a), a.Revision()
}

// Cloned follows a clone into the file.
func (u *Blocks) Cloned() { u.fresh, u.clones = true, u.clones+1 }

// Reverted follows the loss of versions that write-back had not committed.
func (u *Blocks) Reverted() { u.tracked = file.Revision{} }

// Fresh tells that any block of the file may not be on disk.
func (u *Blocks) Fresh() bool { return u.fresh }

// Add takes in a block that this node has committed.
func (u *Blocks) Add(l file.Location) {
	if l.Durable {
		u.durable = l.Block
		return
	}
	u.last, u.commits = append(u.last, l), u.commits+1
	u.trim()
}

// trim forgets blocks that are on disk, and the oldest of too many.
func (u *Blocks) trim() {
	u.last = u.last[max(0, len(u.last)-min(u.commits-u.synced, maxUnsynced)):]
}

// TrackCommit takes in a commit that was conditioned on a revision, so that only compactions can lie between the two.
func (u *Blocks) TrackCommit(before, after file.Revision) {
	if before.Version != 0 && u.tracked.SameBytes(before) {
		u.tracked = after
	}
}

// TrackOwn takes in any change by this node. It is tracked if no other change came between the last one known and it.
func (u *Blocks) TrackOwn(known, after file.Revision) {
	if after.Version == u.tracked.Version+1 || after.Version == known.Version+1 && u.tracked.SameBytes(known) {
		u.tracked = after
	}
}

// Begin gives the blocks that an fsync of the version a must sync, or says that it is all. c may be nil. done is called
// under the lock if that has succeeded.
func (u *Blocks) Begin(a file.Attr, c *file.Content) (blocks []file.Location, all bool, done func()) {
	covered, commits, clones := a.Revision(), u.commits, u.clones
	done = func() {
		u.synced, u.fresh = max(u.synced, commits), u.fresh && u.clones != clones
		u.trim()
		if covered.Version > u.tracked.Version {
			u.tracked = covered
		}
	}
	u.fresh = u.fresh || !u.tracked.SameBytes(covered) && IsFresh(a) // others have written since the last one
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
