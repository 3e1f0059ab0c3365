package datafs

import (
	"context"
	"errors"
	"fmt"
	"time"

	"missingos/fs/datafs/internal/quota"
	"missingos/fs/datafs/internal/rollback"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// rollBack runs the command rollback. Its ctx has no deadline.
func (f *FS) rollBack(ctx context.Context, dir file.Ino, args []string) error {
	service, name, err := f.snapshotArgs(args)
	if err != nil {
		return err
	}
	cloner := f.node.TreeCloner
	if cloner == nil {
		return dc.Errorf(dc.Unsupported, "rollback", "", "the service has no clones")
	}
	progress := &rollback.Progress{}
	if _, running := f.rollbacks.LoadOrStore(dir, progress); running {
		return dc.Errorf(dc.Busy, "rollback", name, "another rollback of the directory is running")
	}
	defer f.rollbacks.Delete(dir)
	ctx = synth.WithinGrants(ctx)
	old, err := service.FindSnapshot(ctx, dir, name)
	if err != nil {
		return dc.Wrap(err, "rollback", name)
	}
	return f.volumes.Exclude(ctx, dir, func(ctx context.Context) error {
		return f.restoreSnapshot(ctx, service, cloner, old, progress)
	})
}

func (f *FS) restoreSnapshot(
	ctx context.Context, service Snapshotter, cloner TreeCloner, old file.Snapshot, progress *rollback.Progress,
) error {
	dir, name := old.Root, old.Name
	undo, err := f.takeUndoSnapshot(ctx, service, dir)
	if err != nil {
		return dc.Wrap(err, "rollback", name)
	}
	var room quota.Reservation
	plan, err := rollback.NewPlan(ctx, service, old, undo, progress)
	if err == nil && plan.Growth != (file.Amount{}) {
		room, err = f.quotas.ReserveClone(ctx, dir, plan.Growth)
	}
	defer room.ReleaseCounted(ctx)
	if err == nil {
		err = f.checkQuotasBelow(ctx, plan.Below)
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_ = service.DropSnapshot(ctx, dir, undo.Name) // one that stays does no harm
		return dc.Errorf(dc.KindOf(err), "rollback", name, "nothing was changed: %w", err)
	}
	if err = plan.Apply(ctx, liveTree{f.cfg.Service, cloner, f}); err == nil {
		bounded, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		defer cancel()
		err = f.syncDeferred(bounded, dir)
	}
	if err != nil {
		return dc.Errorf(dc.KindOf(err), "rollback", name, "it is unfinished, so run it again, or roll back to %s: %w",
			undo.Name, err)
	}
	return nil
}

// checkQuotasBelow sees that the quotas of some directories have room now. It reserves none.
func (f *FS) checkQuotasBelow(ctx context.Context, growth map[file.Ino]file.Amount) error {
	for dir, need := range growth {
		ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		err := f.quotas.CheckRoom(ctx, dir, need)
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// takeUndoSnapshot keeps the present state of a directory, under a name that sorts after those of earlier rollbacks.
func (f *FS) takeUndoSnapshot(ctx context.Context, service Snapshotter, dir file.Ino) (file.Snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	if err := f.publishDirty(ctx); err != nil {
		return file.Snapshot{}, err
	}
	for {
		name := file.UndoSnapshotPrefix + time.Now().UTC().Format("20060102T150405.000Z")
		if s, err := service.TakeSnapshot(ctx, file.Snapshot{Root: dir, Name: name}); !errors.Is(err, dc.Exists) {
			return s, err
		}
	}
}

// rollbackLine is what a directory's ctl file shows while this node rolls it back.
func (f *FS) rollbackLine(dir file.Ino) string {
	running, ok := f.rollbacks.Load(dir)
	if !ok {
		return ""
	}
	p := running.(*rollback.Progress)
	return fmt.Sprintf(file.RollbackProgress, p.Compared.Load(), p.Done.Load(), p.Changes.Load())
}

// liveTree removes names as the mount does, into the trash if there is one.
type liveTree struct {
	Names
	TreeCloner
	f *FS
}

func (t liveTree) Remove(ctx context.Context, dir file.Ino, name string) error {
	return t.f.unlinkTree(ctx, dir, name)
}

func (t liveTree) Replace(ctx context.Context, dir file.Ino, from, to string) error {
	ctx, err := t.f.trash.Discarding(ctx, dir, dir)
	if err != nil {
		return err
	}
	gone, err := t.Rename(ctx, dir, from, dir, to, 0)
	t.f.lostName(gone)
	return err
}
