package datafs

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// takeSnapshot runs the command snapshot. Its ctx has no deadline.
func (f *FS) takeSnapshot(ctx context.Context, dir file.Ino, args []string) error {
	service, name, err := f.snapshotArgs(args)
	if err != nil {
		return err
	}
	if disks := f.node.DiskSyncer; disks != nil {
		if err := disks.SyncDisks(ctx, dir); err != nil {
			return err
		}
	}
	// A restart interrupts the command and repeats it, which would fail if the snapshot had been taken all the same.
	interruptible := ctx
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), dc.OpTimeout)
	defer cancel()
	defer context.AfterFunc(interruptible, func() { retry.Sleep(ctx, time.Second); cancel() })()
	if err := f.publishDirty(ctx); err != nil {
		return err
	}
	if err := f.afterDeferred(ctx, dir); err != nil {
		return err
	}
	_, err = service.TakeSnapshot(ctx, file.Snapshot{Root: dir, Name: name})
	return err
}

func (f *FS) dropSnapshot(ctx context.Context, dir file.Ino, args []string) error {
	service, name, err := f.snapshotArgs(args)
	if err != nil {
		return err
	}
	if err := f.afterDeferred(ctx, dir); err != nil {
		return err
	}
	return service.DropSnapshot(ctx, dir, name)
}

// afterDeferred waits for the node's earlier changes with write-back, and fails if the tree of dir has lost some.
// A lack of space is no error, since dropping a snapshot makes room.
func (f *FS) afterDeferred(ctx context.Context, dir file.Ino) error {
	if f.writeback == nil {
		return nil
	}
	if err := f.keepOrder(ctx, nil); err != nil {
		return err
	}
	err := f.writeback.Sync(ctx, dir)
	if dc.KindOf(err) == dc.NoSpace {
		return nil
	}
	return err
}

func (f *FS) snapshotArgs(args []string) (_ Snapshotter, name string, err error) {
	service := f.node.Snapshotter
	if service == nil {
		return nil, "", dc.Errorf(dc.Unsupported, "snapshot", "", "the service has no snapshots")
	}
	if name, err = oneName(args); err == nil && file.HiddenSnapshot(name) {
		err = dc.Errorf(dc.Invalid, "", name, "a name cannot contain '/'")
	}
	return service, name, err
}
