package control

import (
	"context"
	"time"

	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// takeSnapshot runs the command snapshot. Its ctx has no deadline.
func (f *Files) takeSnapshot(ctx context.Context, dir file.Ino, args []string) error {
	snapshots, name, err := f.snapshotArgs(args)
	if err != nil {
		return err
	}
	if disks := f.cfg.Node.DiskSyncer; disks != nil {
		if err := disks.SyncDisks(ctx, dir); err != nil {
			return err
		}
	}
	// A restart interrupts the command and repeats it, which would fail if the snapshot had been taken all the same.
	interruptible := ctx
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), dc.OpTimeout)
	defer cancel()
	defer context.AfterFunc(interruptible, func() { retry.Sleep(ctx, time.Second); cancel() })()
	if err := f.core.PublishAll(ctx); err != nil {
		return err
	}
	if err := f.afterDeferred(ctx, dir); err != nil {
		return err
	}
	_, err = snapshots.TakeSnapshot(ctx, file.Snapshot{Root: dir, Name: name})
	return err
}

func (f *Files) dropSnapshot(ctx context.Context, dir file.Ino, args []string) error {
	snapshots, name, err := f.snapshotArgs(args)
	if err != nil {
		return err
	}
	if err := f.afterDeferred(ctx, dir); err != nil {
		return err
	}
	return snapshots.DropSnapshot(ctx, dir, name)
}

// afterDeferred waits for the node's earlier changes with write-back, and fails if the tree of dir has lost some.
// A lack of space is no error, since dropping a snapshot makes room.
func (f *Files) afterDeferred(ctx context.Context, dir file.Ino) error {
	if f.cfg.Writeback == nil {
		return nil
	}
	if err := f.core.KeepOrder(ctx); err != nil {
		return err
	}
	err := f.cfg.Writeback.Sync(ctx, dir)
	if dc.KindOf(err) == dc.NoSpace {
		return nil
	}
	return err
}

func (f *Files) snapshotArgs(args []string) (_ service.Snapshotter, name string, err error) {
	snapshots := f.cfg.Node.Snapshotter
	if snapshots == nil {
		return nil, "", dc.Errorf(dc.Unsupported, "snapshot", "", "the service has no snapshots")
	}
	name, err = oneName(args)
	if err == nil && file.HiddenSnapshot(name) {
		err = dc.Errorf(dc.Invalid, "", name, "a name cannot contain '/'")
	}
	return snapshots, name, err
}
