package datafs

import (
	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/snapshots"
)

// A SnapshotImage is the image of a disk in a snapshot (docs/design/disk-snapshots.md). Calls are made as ctx's
// principal, and may be concurrent. It needs no closing.
type SnapshotImage = snapshots.Image

// SnapshotServer gives the server of the snapshots, and tells whether a node id is one of theirs.
func (f *FS) SnapshotServer(id uint64) (fuse.RawFileSystem, bool) {
	return f.snapshots, snapshots.Has(id)
}

// snapshotCore is the snapshots.Core of a connection.
type snapshotCore struct{ fs *FS }

func (c snapshotCore) NextHandle() uint64 {
	c.fs.mu.Lock()
	defer c.fs.mu.Unlock()
	c.fs.last++
	return c.fs.last
}

func (c snapshotCore) MapsDirect() bool { return c.fs.mapsDirect.Load() }

func (c snapshotCore) Record(handle uint64, open snapshots.Saved) {
	if records := c.fs.ownRecords(); records != nil {
		putRecord(records, handle, savedState{Snapshots: open})
	}
}

func (c snapshotCore) Forget(handle uint64) { c.fs.ownRecords().Remove(handle) }
