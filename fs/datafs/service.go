package datafs

import (
	"missingos/fs/datafs/internal/holders"
	"missingos/fs/datafs/internal/permit"
	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc/file"
)

// These released names stand for interfaces that the parts of the package share.
type (
	// Service is the cluster filesystem as a node reaches it. It has all of the following four. client.Data is one.
	Service = service.Service
	// Names is the namespace and the attributes.
	Names = service.Names
	// Content is what files hold.
	Content = service.Content
	// Locker is flock and fcntl locks across nodes.
	Locker = service.Locker
	// Leases tells what may be kept outside the service, without asking anybody.
	Leases = service.Leases

	// A Configurer is a [Service] that keeps the settings of directory trees.
	Configurer = service.Configurer
	// Moves is a [Service] that tells of directories that other nodes rename.
	Moves = service.Moves
	// Permits is a [Service] that judges uses of inodes, whose paths only the leaders know.
	Permits = service.Permits
	// QuotaReader is a [Service] that has quotas.
	QuotaReader = service.QuotaReader
	// A Snapshotter is a [Service] that keeps the snapshots of directory trees.
	Snapshotter = service.Snapshotter
	// A TrashFinder is a [Service] that may know that no directory has a trash.
	TrashFinder = service.TrashFinder
	// A TreeCloner is a [Service] that copies trees without copying their blocks.
	TreeCloner = service.TreeCloner
	// A Watcher is a [Service] that follows the changes below directories.
	Watcher = service.Watcher

	// Auth is this node's copy of the policy and of its logins. cache.Cache is one.
	Auth = permit.Auth
	// VolumeHolders lists the exclusive volumes that tasks hold. client.Jobs is one.
	VolumeHolders = holders.Lister
)

// features are like [service.Features], but only this package uses them.
type features struct {
	claims     Claims
	extents    extentChecker
	failures   failureLister
	holders    holderChecker
	inliner    Inliner
	lockLister lockLister
	opens      openCounter
	othersLog  othersLog
	replicator Replicator
	resumer    Resumer
	writeLog   WriteLog
	writeback  Writeback
}

type (
	extentChecker interface{ Outdated(file.Extent) bool }
	failureLister interface{ FailedInodes() []file.Ino }
	openCounter   interface{ Opened(file.Ino) }
)

func featuresOf(s Service) (f features) {
	f.claims, _ = s.(Claims)
	f.extents, _ = s.(extentChecker)
	f.failures, _ = s.(failureLister)
	f.holders, _ = s.(holderChecker)
	f.inliner, _ = s.(Inliner)
	f.lockLister, _ = s.(lockLister)
	f.opens, _ = s.(openCounter)
	f.othersLog, _ = s.(othersLog)
	f.replicator, _ = s.(Replicator)
	f.resumer, _ = s.(Resumer)
	f.writeLog, _ = s.(WriteLog)
	f.writeback, _ = s.(Writeback)
	return f
}
