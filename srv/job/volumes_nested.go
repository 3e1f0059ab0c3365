package job

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
)

// A rename can put an exclusive volume into another. This file takes it from its holder then
// (docs/design/volumes.md#exclusive-volumes).

// nestedFor is how long a volume may lie in another. A look is not atomic, so one alone could also be wrong.
const nestedFor = 10 * time.Second

func (t *term) watchNesting(ctx context.Context) {
	for t.cfg.Files.Locate != nil && ctx.Err() == nil {
		began := time.Now()
		nested, err := t.nestedVolumes(ctx, func(*work.Volume) bool { return true })
		pause := min(max(watchSourcesEvery, watchSourcesPause*time.Since(began)), sweepVolumesEvery)
		if len(nested) > 0 {
			t.await(ctx, nil, nestedFor)
			err = cmp.Or(t.separate(ctx, nested), err)
		}
		t.reportWork(ctx, "look for exclusive volumes inside others", err)
		t.await(ctx, nil, pause)
	}
}

// nestedVolumes returns, by inode, those of some exclusive volumes that lie in one of another attempt that is to keep
// running. With an error it returns those that it has found before.
func (t *term) nestedVolumes(ctx context.Context, among func(*work.Volume) bool) (map[uint64]*work.Volume, error) {
	var volumes []*work.Volume
	staying := map[uint64]uint64{} // the fencing tokens of the holders of directories
	err := t.replica.Local(func(rd storage.Reader) error {
		for v := range job.Volumes(rd, 0) {
			if v.Dir && job.Attempt(rd, v.Job, v.Task, v.Fence).Staying() {
				staying[v.Ino] = v.Fence
			}
			if among(v) {
				v.Above = nil
				volumes = append(volumes, v)
			}
		}
		return nil
	})
	if err != nil || len(staying) == 0 {
		return nil, err
	}
	// One that cannot be read must not hide the same others each time.
	rand.Shuffle(len(volumes), func(i, j int) { volumes[i], volumes[j] = volumes[j], volumes[i] })
	err = t.cfg.Files.Locate(ctx, volumes)
	nested := map[uint64]*work.Volume{}
	for _, v := range volumes {
		heldByAnother := func(dir uint64) bool { return staying[dir] != 0 && staying[dir] != v.Fence }
		if slices.ContainsFunc(v.Above, heldByAnother) {
			nested[v.Ino] = v
		}
	}
	return nested, err
}

// separate stops the holders of those volumes that are still inside others. It fences the ones that have left their
// nodes, since they may only be paused.
func (t *term) separate(ctx context.Context, earlier map[uint64]*work.Volume) error {
	nested, failure := t.nestedVolumes(ctx, func(v *work.Volume) bool { return earlier[v.Ino].GetFence() == v.Fence })
	var evictions []*work.Eviction
	var free []*work.Volume
	err := t.replica.Local(func(rd storage.Reader) error {
		for _, v := range nested {
			if task := job.Attempt(rd, v.Job, v.Task, v.Fence); task == nil {
				free = append(free, v)
			} else if task.Staying() {
				evictions = append(evictions, &work.Eviction{
					Job: v.Job, Task: v.Task, Fence: v.Fence, Cause: work.Task_RESTARTED,
					Reason: "one of its exclusive volumes was moved into that of another task",
				})
			}
		}
		return nil
	})
	for some := range slices.Chunk(evictions, dc.MaxPlanSteps) {
		plan := &command.JobsCommand_Plan{Plan: &work.Plan{Evictions: some}}
		if _, err := t.insist(ctx, &command.JobsCommand{Op: plan}); err != nil {
			return err
		}
	}
	bounded, cancel := context.WithTimeout(ctx, sweepVolumesEvery)
	defer cancel()
	return cmp.Or(err, t.revokeVolumes(bounded, free), failure)
}
