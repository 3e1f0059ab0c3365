package job

import (
	"cmp"
	"context"
	"math"
	"time"

	"google.golang.org/protobuf/proto"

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
	if _, err := t.recordBackupAlerts(ctx, name); err != nil {
		return err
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

// checkBackupsEvery is less than the time by which a backup may be late, so the leader sees each deadline coming.
const checkBackupsEvery = 20 * time.Second

// watchBackups records the alerts of the schedule that time or a failed run raises.
func (t *term) watchBackups(ctx context.Context) {
	for ctx.Err() == nil {
		wait := checkBackupsEvery
		once, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		nextMs, err := t.recordBackupAlerts(once, backupjob.Name)
		t.reportWork(ctx, "record the alerts of backups", err)
		if err == nil { // else the next round does it
			wait = time.Duration(min(wait.Milliseconds(), max(1, nextMs-t.replica.Clock()))) * time.Millisecond
		}
		cancel()
		t.await(ctx, nil, wait)
	}
}

// recordBackupAlerts also comes before each command about the job with a name, which may end the cause of an alert. It
// returns when the next alert is due.
func (t *term) recordBackupAlerts(ctx context.Context, name string) (nextMs int64, err error) {
	if name != backupjob.Name || t.cfg.Formats.Check(dc.Format016) != nil {
		return math.MaxInt64, nil
	}
	select { // two callers could otherwise record their findings in the wrong order
	case t.recording <- struct{}{}:
		defer func() { <-t.recording }()
	case <-ctx.Done():
		return 0, dc.Errorf(dc.Unavailable, "job", name, "%w", ctx.Err())
	}
	removed := t.removedNames()
	var recorded, raised *work.BackupAlerts
	err = t.replica.Local(func(rd storage.Reader) error {
		recorded = cmp.Or(job.Settings(rd).BackupAlerts, &work.BackupAlerts{})
		raised, nextMs = backupjob.Raised(rd, t.cfg.Cluster, removed, t.replica.Clock())
		return nil
	})
	if err != nil || proto.Equal(recorded, raised) {
		return nextMs, err
	}
	change := &work.Settings{BackupAlerts: raised}
	c := &command.JobsCommand{Term: t.number, Op: &command.JobsCommand_Configure{Configure: change}}
	_, err = t.do(replica.Freeing(dc.WithPrincipal(ctx, dc.System(0))), t.replica.NewID(), c)
	return nextMs, err
}

// nameOf returns "" for a job that is gone.
func (t *term) nameOf(id uint64) (name string) {
	_ = t.replica.Local(func(rd storage.Reader) error { // it fails when the term has ended
		name = job.ByID(rd, id).GetName()
		return nil
	})
	return name
}
