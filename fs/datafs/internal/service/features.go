package service

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/policy"
)

// Features are the methods that a [Service] may have beyond that interface, which is released and so cannot grow. The
// daemon's service has all of them, which a test checks. With an older one some are nil, and those features are off.
type Features struct {
	Configurer    Configurer
	DiskMarker    DiskMarker
	DiskSyncer    DiskSyncer
	Flusher       Flusher
	LeaseFinder   LeaseFinder
	Moves         Moves
	Permits       Permits
	QuotaReader   QuotaReader
	ReadPermitter ReadPermitter
	Snapshotter   Snapshotter
	TrashFinder   TrashFinder
	TreeCloner    TreeCloner
	WatchResumer  WatchResumer
	Watcher       Watcher
}

// FeaturesOf finds those of s.
func FeaturesOf(s Service) (f Features) {
	f.Configurer, _ = s.(Configurer)
	f.DiskMarker, _ = s.(DiskMarker)
	f.DiskSyncer, _ = s.(DiskSyncer)
	f.Flusher, _ = s.(Flusher)
	f.LeaseFinder, _ = s.(LeaseFinder)
	f.Moves, _ = s.(Moves)
	f.Permits, _ = s.(Permits)
	f.QuotaReader, _ = s.(QuotaReader)
	f.ReadPermitter, _ = s.(ReadPermitter)
	f.Snapshotter, _ = s.(Snapshotter)
	f.TrashFinder, _ = s.(TrashFinder)
	f.TreeCloner, _ = s.(TreeCloner)
	f.WatchResumer, _ = s.(WatchResumer)
	f.Watcher, _ = s.(Watcher)
	return f
}

// A Snapshotter keeps the snapshots of directory trees. client.Data is one.
type Snapshotter interface {
	TakeSnapshot(ctx context.Context, s file.Snapshot) (file.Snapshot, error)
	DropSnapshot(ctx context.Context, dir file.Ino, name string) error
	Snapshots(ctx context.Context, dir file.Ino) ([]file.Snapshot, error)
	FindSnapshot(ctx context.Context, dir file.Ino, name string) (file.Snapshot, error)
	InSnapshot(id file.SnapshotID) file.SnapshotReader
}

// A TreeCloner copies trees without copying their blocks. client.Data is one.
type TreeCloner interface {
	CloneTree(ctx context.Context, c file.TreeClone) error
}

// A Configurer keeps the settings of directory trees. client.Data is one.
type Configurer interface {
	Configure(ctx context.Context, dir file.Ino, s file.Settings) error
}

// A Watcher follows the changes below directories. client.Data is one.
type Watcher interface {
	Watch(ctx context.Context, dir file.Ino, plain bool) (file.Watch, error)
}

// A WatchResumer is a [Watcher] whose watches outlive a restart.
type WatchResumer interface {
	ResumeWatch(ctx context.Context, dir file.Ino, plain bool, at file.WatchPosition) (file.Watch, error)
}

// QuotaReader is a [Service] that has quotas. client.Data is one.
type QuotaReader interface {
	QuotaUsage(ctx context.Context, dir, near file.Ino, last file.QuotaUsage) (file.QuotaUsage, error)
}

// A TrashFinder is a [Service] that may know that no directory has a trash. client.Data is one.
type TrashFinder interface {
	Trashless(ctx context.Context, dir file.Ino) (bool, error)
}

// A LeaseFinder tells on which lease an answer from memory rests. client.Data is one.
type LeaseFinder interface {
	LeaseOf(ino file.Ino) file.Lease
}

// Moves tells of directories that other nodes rename. client.Data is one.
type Moves interface {
	Moved() <-chan file.Ino
	Path(ctx context.Context, ino file.Ino) string
}

// Permits judges uses of inodes, whose paths only the leaders know. client.Data is one.
type Permits interface {
	Permit(ctx context.Context, a file.Access) (path string, err error)
}

// A ReadPermitter judges reads as a store does for a worker. client.Data is one.
type ReadPermitter interface {
	PermitRead(ctx context.Context, a file.Access, rules *policy.Rules) error
}

// A DiskMarker changes the marks of the images of disks (docs/design/disk-images.md). client.Data is one.
type DiskMarker interface {
	AttachDisk(ctx context.Context, image file.Ino, was uint64, node dc.NodeID, worker bool) (file.Attr, error)
	TrustDisk(ctx context.Context, ino file.Ino) (file.Attr, error)
	RestoreDisk(ctx context.Context, ino file.Ino, was file.Disk) (file.Attr, error)
}

// A DiskSyncer is a [Service] that has nodes sync the mounted disks of a tree. client.Data is one.
type DiskSyncer interface {
	SyncDisks(ctx context.Context, top file.Ino) error
}

// A Flusher is a [Service] with write-back. Flush waits until its changes are committed. writeback.Cache is one.
type Flusher interface {
	Flush(ctx context.Context) error
}
