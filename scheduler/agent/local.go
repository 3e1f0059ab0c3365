package agent

import (
	"context"
	"slices"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dc/work"
)

// A volumeKeeper is a Runner with local volumes, as [driver.Driver] is.
type volumeKeeper interface {
	DeleteLocalVolume(*work.LocalVolume) error
}

// noteRemoved takes the local volumes that the orders say are to be deleted.
func (a *Agent) noteRemoved(volumes []*work.LocalVolume) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.removed = volumes
	a.deleted = slices.DeleteFunc(a.deleted, func(id uint64) bool {
		return !slices.ContainsFunc(volumes, func(v *work.LocalVolume) bool { return v.Id == id })
	})
	chans.Wake(a.removals)
}

// deletedVolumes lists those of them that have been deleted.
func (a *Agent) deletedVolumes() []uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.deleted)
}

// deleteVolumes runs beside the heartbeats, since a large volume takes long to delete.
func (a *Agent) deleteVolumes(ctx context.Context) {
	keeper, ok := a.cfg.Runner.(volumeKeeper)
	for ok && await(ctx, a.removals) {
		a.mu.Lock()
		removed := a.removed
		a.mu.Unlock()
		var failed error
		for _, v := range removed {
			if ctx.Err() != nil || slices.Contains(a.deletedVolumes(), v.Id) {
				continue
			}
			if err := keeper.DeleteLocalVolume(v); err != nil {
				a.cfg.Log.Warn("cannot delete a local volume yet", "job", v.JobName, "err", err)
				failed = err
				continue
			}
			a.mu.Lock()
			a.deleted = append(a.deleted, v.Id)
			a.mu.Unlock()
		}
		unattended.Tasks.Report(ctx, a.cfg.Log, "delete a local volume", failed)
		if failed != nil && retry.Sleep(ctx, pruneEvery) {
			chans.Wake(a.removals)
		}
	}
}
