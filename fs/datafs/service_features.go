package datafs

import (
	"context"

	"missingos/srv/dc/file"
)

// features are the methods that a [Service] may have beyond that interface, which is released and so cannot grow. The
// daemon's service has all of them, which a test checks. With an older one some are nil, and those features are off.
type features struct {
	claims       Claims
	cloner       TreeCloner
	configurer   Configurer
	disks        diskMarker
	diskSyncer   diskSyncer
	extents      extentChecker
	failures     failureLister
	flusher      flusher
	holders      holderChecker
	inliner      Inliner
	lockLister   lockLister
	moves        Moves
	opens        openCounter
	othersLog    othersLog
	permits      Permits
	quotaReader  QuotaReader
	readPermits  readPermitter
	replicator   Replicator
	resumer      Resumer
	snapshotter  Snapshotter
	trashFinder  TrashFinder
	watchResumer watchResumer
	watcher      Watcher
	writeLog     WriteLog
	writeback    Writeback
}

type (
	extentChecker interface{ Outdated(file.Extent) bool }
	failureLister interface{ FailedInodes() []file.Ino }
	flusher       interface{ Flush(context.Context) error }
	openCounter   interface{ Opened(file.Ino) }
)

func featuresOf(s Service) (f features) {
	f.claims, _ = s.(Claims)
	f.cloner, _ = s.(TreeCloner)
	f.configurer, _ = s.(Configurer)
	f.disks, _ = s.(diskMarker)
	f.diskSyncer, _ = s.(diskSyncer)
	f.extents, _ = s.(extentChecker)
	f.failures, _ = s.(failureLister)
	f.flusher, _ = s.(flusher)
	f.holders, _ = s.(holderChecker)
	f.inliner, _ = s.(Inliner)
	f.lockLister, _ = s.(lockLister)
	f.moves, _ = s.(Moves)
	f.opens, _ = s.(openCounter)
	f.othersLog, _ = s.(othersLog)
	f.permits, _ = s.(Permits)
	f.quotaReader, _ = s.(QuotaReader)
	f.readPermits, _ = s.(readPermitter)
	f.replicator, _ = s.(Replicator)
	f.resumer, _ = s.(Resumer)
	f.snapshotter, _ = s.(Snapshotter)
	f.trashFinder, _ = s.(TrashFinder)
	f.watchResumer, _ = s.(watchResumer)
	f.watcher, _ = s.(Watcher)
	f.writeLog, _ = s.(WriteLog)
	f.writeback, _ = s.(Writeback)
	return f
}
