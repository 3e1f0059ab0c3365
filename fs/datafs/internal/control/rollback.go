package control

import (
	"context"
	"errors"
	"fmt"
	"time"

	"missingos/fs/datafs/internal/quota"
	"missingos/fs/datafs/internal/rollback"
	"missingos/fs/datafs/internal/service"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// rollBack runs the command rollback. Its ctx has no deadline.
func (f *Files) rollBack(ctx context.Context, dir file.Ino, args []string) error {
	snapshots, name, err := f.snapshotArgs(args)
	if err != nil {
		return err
	}
	cloner := f.cfg.Node.TreeCloner
	if cloner == nil {
		return dc.Errorf(dc.Unsupported, "rollback", "", "the service has no clones")
	}
	progress := &rollback.Progress{}
	if _, running := f.rollbacks.LoadOrStore(dir, progress); running {
		return dc.Errorf(dc.Busy, "rollback", name, "another rollback of the directory is running")
	}
	defer f.rollbacks.Delete(dir)
	ctx = synth.WithinGrants(ctx)
	old, err := snapshots.FindSnapshot(ctx, dir, name)
	if err != nil {
		return dc.Wrap(err, "rollback", name)
	}
	return f.cfg.Holders.Exclude(ctx, dir, func(ctx context.Context) error {
		return f.restoreSnapshot(ctx, snapshots, cloner, old, progress)
	})
}

// restoreSnapshot makes a live directory what it is in the snapshot old.
//
//  1. Take a snapshot of the present state, to which the user can return.
//  2. Plan the changes by comparing the two, and find room for them in the quotas. A failure here changes nothing.
//  3. Apply the plan, and make the changes durable.
func (f *Files) restoreSnapshot(
	ctx context.Context, snapshots service.Snapshotter, cloner service.TreeCloner,
	old file.Snapshot, progress *rollback.Progress,
) error {
	dir, name := old.Root, old.Name
	undo, err := f.takeUndoSnapshot(ctx, snapshots, dir)
	if err != nil {
		return dc.Wrap(err, "rollback", name)
	}
	var room quota.Reservation
	plan, err := rollback.NewPlan(ctx, snapshots, old, undo, progress)
	if err == nil && plan.Growth != (file.Amount{}) {
		room, err = f.cfg.Quotas.ReserveClone(ctx, dir, plan.Growth)
	}
	defer room.ReleaseCounted(ctx)
	if err == nil {
		err = f.checkQuotasBelow(ctx, plan.Below)
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_ = snapshots.DropSnapshot(ctx, dir, undo.Name) // one that stays does no harm
		return dc.Errorf(dc.KindOf(err), "rollback", name, "nothing was changed: %w", err)
	}
	err = plan.Apply(ctx, liveTree{f.cfg.Node, cloner, f})
	if err == nil {
		bounded, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		defer cancel()
		err = f.core.SyncDeferred(bounded, dir)
	}
	if err != nil {
		return dc.Errorf(dc.KindOf(err), "rollback", name, "it is unfinished, so run it again, or roll back to %s: %w",
			undo.Name, err)
	}
	return nil
}

// checkQuotasBelow sees that the quotas of some directories have room now. It reserves none.
func (f *Files) checkQuotasBelow(ctx context.Context, growth map[file.Ino]file.Amount) error {
	for dir, need := range growth {
		ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		err := f.cfg.Quotas.CheckRoom(ctx, dir, need)
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// takeUndoSnapshot keeps the present state of a directory, under a name that sorts after those of earlier rollbacks.
func (f *Files) takeUndoSnapshot(
	ctx context.Context, snapshots service.Snapshotter, dir file.Ino,
) (file.Snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	if err := f.core.PublishAll(ctx); err != nil {
		return file.Snapshot{}, err
	}
	for {
		name := file.UndoSnapshotPrefix + time.Now().UTC().Format("20060102T150405.000Z")
		if s, err := snapshots.TakeSnapshot(ctx, file.Snapshot{Root: dir, Name: name}); !errors.Is(err, dc.Exists) {
			return s, err
		}
	}
}

// rollbackLine is what a directory's ctl file shows while this node rolls it back.
func (f *Files) rollbackLine(dir file.Ino) string {
	running, ok := f.rollbacks.Load(dir)
	if !ok {
		return ""
	}
	p := running.(*rollback.Progress)
	return fmt.Sprintf(file.RollbackProgress, p.Compared.Load(), p.Done.Load(), p.Changes.Load())
}

// liveTree removes names as the mount does, into the trash if there is one.
type liveTree struct {
	service.Names
	service.TreeCloner
	f *Files
}

func (t liveTree) Remove(ctx context.Context, dir file.Ino, name string) error {
	return t.f.core.RemoveTree(ctx, dir, name)
}

func (t liveTree) Replace(ctx context.Context, dir file.Ino, from, to string) error {
	ctx, err := t.f.cfg.Trash.Discarding(ctx, dir, dir)
	if err != nil {
		return err
	}
	gone, err := t.Rename(ctx, dir, from, dir, to, 0)
	t.f.core.LostName(gone)
	return err
}
