package datafs

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
)

// A rollback and the holder of an exclusive volume exclude each other (docs/design/snapshots.md#rollback). A rollback
// takes locks and then looks for holders. A holder is recorded and then looks for those locks.

// The bytes of a directory that a rollback locks. The kernel keeps the locks that programs take on directories.
const (
	byteRollbackHere = iota
	byteRollbackBelow
)

// VolumeHolders lists the exclusive volumes that tasks hold. client.Jobs is one.
type VolumeHolders interface {
	HeldVolumes(ctx context.Context) ([]*work.Volume, error)
}

// withoutHolders runs change unless a task holds a volume that overlaps dir, and keeps new holders waiting meanwhile.
func (f *FS) withoutHolders(ctx context.Context, dir file.Ino, change func(context.Context) error) error {
	if f.cfg.Volumes == nil {
		return change(ctx)
	}
	path, err := f.node.NewAncestry().Path(ctx, dir)
	if err != nil {
		return dc.Wrap(err, "rollback", "")
	}
	locks, err := f.lockForRollback(ctx, path)
	defer f.unlockAll(ctx, locks)
	if err == nil {
		err = f.checkHolders(ctx, path)
	}
	if err != nil {
		return dc.Errorf(dc.KindOf(err), "rollback", "", "nothing was changed: %w", err)
	}
	locked, _ := f.cfg.Service.UnderLocks(ctx, dir) // an earlier loss was that of another rollback
	if !f.cfg.Service.Holds(locks[0]) {
		return dc.Errorf(dc.Stale, "rollback", "", "nothing was changed: this node has lost its locks; try again")
	}
	if err := change(locked); err != nil || len(locks) == len(path) {
		return err
	}
	return dc.Wrap(f.checkHolders(ctx, path), "rollback: it is done, but a task may have started during it", "")
}

// lockForRollback locks the first directory of path, and those above it. A worker cannot lock one that the caller may
// not read. The locks are shared, so that those of a crashed daemon do not delay the next attempt.
func (f *FS) lockForRollback(ctx context.Context, path []file.Ino) (held []file.Lock, _ error) {
	who, _ := dc.PrincipalOf(ctx)
	ctx, cancel := context.WithTimeout(f.node.AsDaemon(ctx), file.LockPatience)
	defer cancel()
	owner, at := rand.Uint64(), uint64(byteRollbackHere)
	for _, dir := range path {
		l := file.Lock{Ino: dir, Owner: owner, Start: at, End: at, PID: who.PID}
		if err := f.cfg.Service.Lock(ctx, l, false); err == nil {
			held = append(held, l)
		} else if at == byteRollbackHere || !errors.Is(err, dc.Denied) {
			return held, err
		}
		at = byteRollbackBelow
	}
	return held, nil
}

func (f *FS) unlockAll(ctx context.Context, locks []file.Lock) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(f.node.AsDaemon(ctx)), dc.OpTimeout)
	defer cancel()
	for _, l := range locks {
		_ = f.cfg.Service.Unlock(ctx, l) // only a part of a range can fail
	}
}

// checkHolders returns dc.Busy if a task other than the caller holds a directory of path, or something below the first.
func (f *FS) checkHolders(ctx context.Context, path []file.Ino) error {
	bounded, cancel := context.WithTimeout(f.node.AsDaemon(ctx), dc.OpTimeout)
	defer cancel()
	held, err := f.cfg.Volumes.HeldVolumes(bounded)
	if err != nil {
		return dc.Wrap(err, "list the exclusive volumes", "")
	}
	parents := f.node.NewAncestry()
	for _, v := range held {
		if dc.FenceOf(ctx) == work.TaskFence(v.Job, v.Task, v.Fence) {
			continue
		}
		above, err := parents.Path(ctx, file.Ino(v.Ino)) // it may have moved since it was recorded
		if err != nil && !errors.Is(err, dc.Denied) {    // a worker's user can reach all that they can roll back
			return err
		}
		if slices.Contains(path, file.Ino(v.Ino)) || slices.Contains(above, path[0]) {
			return heldError(ctx, v)
		}
	}
	return nil
}

func heldError(ctx context.Context, v *work.Volume) error {
	some, the := "an exclusive volume", "the exclusive volume"
	if v.Image != 0 {
		some, the = "a disk", "the disk"
	}
	holder := "another user's task holds " + some + " in or above the directory"
	if who, _ := dc.PrincipalOf(ctx); v.JobName != "" && (who.UID == 0 || who.UID == v.Uid) {
		holder = fmt.Sprintf("task %d of job %s holds %s %s", v.Task, v.JobName, the, v.Path)
	}
	return dc.Errorf(dc.Busy, "", "", "%s; stop that job first", holder)
}

// RollingBack tells whether any node is rolling back a volume, a part of it, or a directory above it.
func (f Files) RollingBack(ctx context.Context, v *work.Volume) (bool, error) {
	var probes []file.Lock
	for _, dir := range append([]uint64{uint64(file.Root)}, v.Above...) {
		probes = append(probes, file.Lock{Ino: file.Ino(dir), End: byteRollbackHere, Exclusive: true})
	}
	if v.Dir {
		probes = append(probes, file.Lock{Ino: file.Ino(v.Ino), End: byteRollbackBelow, Exclusive: true})
	}
	for _, l := range probes {
		if _, found, err := f.fs.cfg.Service.Conflict(f.fs.node.AsDaemon(ctx), l); found || err != nil {
			return found, err
		}
	}
	return false, nil
}
