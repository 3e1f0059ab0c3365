package job

import (
	"context"
	"slices"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
)

// This file removes the ended jobs that have no use any more (docs/design/jobs.md#expiry).

// purge removes jobs that were forgotten or ended long ago.
func (t *term) purge(ctx context.Context) {
	var x *purger
	for ; ctx.Err() == nil; t.await(ctx, t.litter, time.Minute) {
		var keepMs int64
		err := t.replica.View(ctx, func(rd storage.Reader) error { keepMs = job.Settings(rd).KeepMs; return nil })
		if err == nil {
			if x == nil || x.keepMs != keepMs {
				x = newPurger(keepMs)
			}
			err = t.expire(ctx, x)
		}
		t.reportWork(ctx, "remove old jobs", err)
		if err != nil && ctx.Err() == nil {
			t.cfg.Log.Warn("cannot remove old jobs yet", "err", err)
		}
	}
}

// expire removes all that is due. Each round takes a step of bounded size, so a removal by a user does not wait for the
// expiry of many jobs.
func (t *term) expire(ctx context.Context, x *purger) error {
	x.beforeMs = max(x.beforeMs, t.replica.Clock()-x.keepMs)
	var failed []uint64
	var lastErr error
	defer func() {
		x.due = slices.DeleteFunc(x.due, func(id uint64) bool { return slices.Contains(failed, id) })
		x.due = append(x.due, failed...)
	}()
	for more := true; more && ctx.Err() == nil && len(failed) < maxFailedPurges; {
		var id uint64
		var name string
		err := t.withChanges(x, func(rd storage.Reader) {
			id, more = x.next(rd, failed)
			name = heldName(rd, id)
		})
		if err != nil {
			return err
		}
		t.keptServices.Store(x.services)
		if id == 0 {
			continue
		}
		if name == "" {
			err = t.purgeJob(ctx, id)
		} else {
			err = t.purgeNamed(ctx, x, id, name)
		}
		if err != nil {
			failed, lastErr = append(failed, id), err
		}
	}
	return lastErr
}

// withChanges brings x up to date with the commands that have been applied, and calls read.
func (t *term) withChanges(x *purger, read func(storage.Reader)) error {
	t.lock()
	changed := t.changedJobs
	t.changedJobs = map[uint64]string{}
	t.mu.Unlock()
	return t.replica.Local(func(rd storage.Reader) error {
		x.noteChanges(rd, changed)
		read(rd)
		return nil
	})
}

// heldName returns the name by which a submission can refer to a job. An earlier run or a removed job has none.
func heldName(rd storage.Reader, id uint64) string {
	if j := job.ByID(rd, id); j != nil && job.ByName(rd, j.Name).GetId() == id {
		return j.Name
	}
	return ""
}

// purgeNamed purges a job unless a submission has begun to depend on it since it was judged.
func (t *term) purgeNamed(ctx context.Context, x *purger, id uint64, name string) error {
	if !t.purgeGuard.beginPurge(name) {
		x.judgeLater(id)
		return nil
	}
	defer t.purgeGuard.endPurge()
	unused := false
	err := t.withChanges(x, func(rd storage.Reader) { unused = x.isUnused(rd, id) })
	if err != nil || !unused {
		return err
	}
	return t.purgeJob(ctx, id)
}

// maxFailedPurges ends a pass. With fewer, a job whose output cannot be removed holds up no other.
const maxFailedPurges = 8

// purgeJob first removes the output, which nothing else would find.
func (t *term) purgeJob(ctx context.Context, id uint64) error {
	if err := t.cfg.Discard(ctx, id); err != nil {
		return err
	}
	_, err := t.insist(ctx, &command.JobsCommand{Op: &command.JobsCommand_Purge{Purge: id}})
	return err
}

// admitService refuses a further name to a user with too many services that do not expire.
func (t *term) admitService(uid uint32, name string, spec *jobspec.Spec) error {
	kept := t.keptServices.Load().of(uid)
	if kept < dc.MaxUserJobs || !lastingKind(spec.Kind) {
		return nil
	}
	return t.replica.Local(func(rd storage.Reader) error {
		if j := job.ByName(rd, name); j != nil && lastingKind(j.Kind) {
			return nil
		}
		return dc.Errorf(dc.NoSpace, "job.submit", name, "user %d has %d services and cron jobs that ended long ago; "+
			"the limit is %d (MaxUserJobs): remove some with rmdir in /dc/jobs", uid, kept, dc.MaxUserJobs)
	})
}

// dropGoneDependencies lets a job that waits no longer keep a name in `after` although that job is gone. The update
// would not wait for it anyway.
func (t *term) dropGoneDependencies(c *command.JobsSubmit) error {
	if len(c.Shape.After) == 0 || c.SharedName {
		return nil
	}
	return t.replica.Local(func(rd storage.Reader) error {
		j := job.ByName(rd, c.Name)
		if j == nil || j.Phase != work.Job_RUNNING {
			return nil
		}
		v := job.Spec(rd, j.Id, j.Version)
		was, err := jobspec.ParseKept(v.Spec, v.Sbatch)
		if err != nil {
			return nil // the state machine judges the new spec as it is
		}
		before := was.Shape().After
		c.Shape.After = slices.DeleteFunc(slices.Clone(c.Shape.After), func(d *work.Dependency) bool {
			known := slices.ContainsFunc(before, func(old *work.Dependency) bool { return old.Name == d.Name })
			return known && job.ByName(rd, d.Name) == nil
		})
		return nil
	})
}
