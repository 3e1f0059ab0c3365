package job

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/internal/backupjob"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
)

// expectBackups comes before a command that may remove or replace the job with a name. If that is the schedule of
// backups, it records that there was one, so that its absence raises an alert. Doing so here, and not when the schedule
// is set, also covers those that release 0.14 has made.
func (t *term) expectBackups(ctx context.Context, name string) error {
	if name != backupjob.Name || t.cfg.Formats.Check(dc.Format015) != nil {
		return nil
	}
	unrecorded := false
	err := t.replica.View(ctx, func(rd storage.Reader) error {
		unrecorded = backupjob.Kept(rd) != nil && !job.Settings(rd).GetExpectsBackups()
		return nil
	})
	if err != nil || !unrecorded {
		return err
	}
	c := &command.JobsCommand{Op: &command.JobsCommand_Configure{Configure: &work.Settings{ExpectsBackups: new(true)}}}
	_, err = t.do(replica.Freeing(dc.WithPrincipal(ctx, dc.System(0))), t.replica.NewID(), c)
	return err
}

// nameOf returns "" for a job that is gone.
func (t *term) nameOf(id uint64) (name string) {
	_ = t.replica.Local(func(rd storage.Reader) error { // it fails when the term has ended
		name = job.ByID(rd, id).GetName()
		return nil
	})
	return name
}
