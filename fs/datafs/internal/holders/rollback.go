package holders

import (
	"context"
	"errors"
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

// Exclude runs change unless a task holds a volume that overlaps dir, and keeps new holders waiting meanwhile.
//
//  1. Lock dir and the directories above it, so that a task which becomes a holder from now on waits.
//  2. Look for the tasks that are holders already.
//  3. Run change, on the condition that the locks still hold.
//  4. If a directory above could not be locked, look for holders again.
func (h *Holders) Exclude(ctx context.Context, dir file.Ino, change func(context.Context) error) error {
	if h.jobs == nil {
		return change(ctx)
	}
	path, err := h.node.NewAncestry().Path(ctx, dir)
	if err != nil {
		return dc.Wrap(err, "rollback", "")
	}
	locks, err := h.lockForRollback(ctx, path)
	defer h.unlockAll(ctx, locks)
	if err == nil {
		err = h.checkHolders(ctx, path)
	}
	if err != nil {
		return dc.Errorf(dc.KindOf(err), "rollback", "", "nothing was changed: %w", err)
	}
	locked, _ := h.node.UnderLocks(ctx, dir) // an earlier loss was that of another rollback
	if !h.node.Holds(locks[0]) {
		return dc.Errorf(dc.Stale, "rollback", "", "nothing was changed: this node has lost its locks; try again")
	}
	if err := change(locked); err != nil || len(locks) == len(path) {
		return err
	}
	return dc.Wrap(h.checkHolders(ctx, path), "rollback: it is done, but a task may have started during it", "")
}

// lockForRollback locks the first directory of path, and those above it. A worker cannot lock one that the caller may
// not read. The locks are shared, so that those of a crashed daemon do not delay the next attempt.
func (h *Holders) lockForRollback(ctx context.Context, path []file.Ino) (held []file.Lock, _ error) {
	who, _ := dc.PrincipalOf(ctx)
	ctx, cancel := context.WithTimeout(h.node.AsDaemon(ctx), file.LockPatience)
	defer cancel()
	owner, at := rand.Uint64(), uint64(byteRollbackHere)
	for _, dir := range path {
		l := file.Lock{Ino: dir, Owner: owner, Start: at, End: at, PID: who.PID}
		if err := h.node.Lock(ctx, l, false); err == nil {
			held = append(held, l)
		} else if at == byteRollbackHere || !errors.Is(err, dc.Denied) {
			return held, err
		}
		at = byteRollbackBelow
	}
	return held, nil
}

func (h *Holders) unlockAll(ctx context.Context, locks []file.Lock) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(h.node.AsDaemon(ctx)), dc.OpTimeout)
	defer cancel()
	for _, l := range locks {
		_ = h.node.Unlock(ctx, l) // only a part of a range can fail
	}
}

// checkHolders returns dc.Busy if another task than the caller holds a directory of path, or anything below the first.
func (h *Holders) checkHolders(ctx context.Context, path []file.Ino) error {
	bounded, cancel := context.WithTimeout(h.node.AsDaemon(ctx), dc.OpTimeout)
	defer cancel()
	held, err := h.jobs.HeldVolumes(bounded)
	if err != nil {
		return dc.Wrap(err, "list the exclusive volumes", "")
	}
	parents := h.node.NewAncestry()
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

// RollingBack tells whether any node is rolling back a volume, a part of it, or a directory above it.
func (h *Holders) RollingBack(ctx context.Context, v *work.Volume) (bool, error) {
	var probes []file.Lock
	for _, dir := range append([]uint64{uint64(file.Root)}, v.Above...) {
		probes = append(probes, file.Lock{Ino: file.Ino(dir), End: byteRollbackHere, Exclusive: true})
	}
	if v.Dir {
		probes = append(probes, file.Lock{Ino: file.Ino(v.Ino), End: byteRollbackBelow, Exclusive: true})
	}
	for _, l := range probes {
		if _, found, err := h.node.Conflict(h.node.AsDaemon(ctx), l); found || err != nil {
			return found, err
		}
	}
	return false, nil
}
