package job

import (
	"context"
	"errors"
	"maps"
	"strings"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/work"
	"missingos/storage/command"
)

// A scratch is the directory of a map/reduce job whose tasks have all ended.
type scratch struct {
	path  string // below /dc/data
	owner dc.Principal
}

func (t *term) noteScratchLocked(j *work.Job) {
	if !j.Cleaning() {
		delete(t.scratches, j.Id)
		return
	}
	v := t.broker.Cell.Job(j.Id).Versions[j.Version]
	who := placed(t.cfg.Auth.Rules(), v).Principal()
	t.scratches[j.Id] = scratch{strings.TrimPrefix(v.MapReduce.Scratch(j.Id), jobspec.DataPath), who}
	chans.Wake(t.newScratch)
}

// removeScratches ends map/reduce jobs. A task could not clean up after `kill`, or without free capacity.
func (t *term) removeScratches(ctx context.Context) {
	for ctx.Err() == nil {
		t.lock()
		all := maps.Clone(t.scratches)
		t.mu.Unlock()
		var retry <-chan time.Time
		var failed error
		for id, s := range all {
			if !t.removeScratch(ctx, id, s) {
				retry = time.After(time.Second)
				failed = dc.Errorf(dc.Unavailable, "", s.path, "the removal does not finish")
			}
		}
		t.reportWork(ctx, "remove the scratch files of a job", failed)
		select {
		case <-t.newScratch:
		case <-retry:
		case <-ctx.Done():
		}
	}
}

// removeScratch acts with the job's own permissions. It returns false if it should be tried again.
func (t *term) removeScratch(ctx context.Context, id uint64, s scratch) bool {
	asJob, cancel := context.WithTimeout(dc.WithPrincipal(ctx, s.owner), dc.OpTimeout)
	defer cancel()
	d := &work.Decision{Job: id, What: work.Decision_CLEANED}
	switch err := t.cfg.RemoveTree(asJob, s.path); {
	case err == nil || errors.Is(err, dc.NotFound):
	case asJob.Err() != nil || errors.Is(err, dc.Unavailable) || errors.Is(err, dc.NotLeader):
		return false
	default:
		t.cfg.Log.Warn("cannot remove the scratch files of a job", "job", s.owner.Job, "err", err)
		d.Reason = "the scratch directory cannot be removed" // anybody may read events, so this names no path
	}
	plan := &work.Plan{Decisions: []*work.Decision{d}}
	_, err := t.insist(ctx, &command.JobsCommand{Op: &command.JobsCommand_Plan{Plan: plan}})
	return err == nil
}
