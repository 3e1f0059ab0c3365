package job

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage/command"
)

// This file passes jobs from one user to another (docs/design/auth.md#users-who-leave).

const opChown = "job.chown"

// chown replaces a job's latest version by one with another user's rights.
func (s *step) chown(c *command.JobsSubmit) error {
	j := s.job(c.ChownJob)
	if j == nil || j.Version != c.ChownVersion || s.byName(j.Name).GetId() != j.Id {
		return dc.Errorf(dc.Busy, opChown, c.Name, "the job has a later run or version by now; try again")
	}
	sameIDs := proto.Equal(j.Owner, c.Owner)
	if sameIDs && proto.Equal(Spec(s, j.Id, j.Version).Delegation.OrOwner(j.Owner), c.Version.Delegation) {
		return nil
	}
	if err := j.admitChown(); err != nil {
		return err
	}
	switch {
	case c.Version.Pull != nil && !j.Ended():
		j.deferUpdate(c)
	case sameIDs && !j.Ended() && j.Stages == nil:
		c.Shape.Canary = c.Shape.Canary && j.Effective != j.Stable // as for a restart
		j.addVersion("updated", c.Version, c.Shape)
	default:
		j.handOver(c)
	}
	return nil
}

func (j *openJob) admitChown() error {
	busy := func(why string) error { return dc.Errorf(dc.Busy, opChown, j.Name, "%s", why) }
	switch {
	case j.shape(j.Version).Sbatch != nil:
		return dc.Errorf(dc.Unsupported, opChown, j.Name, "a job of sbatch keeps its user; submit it again")
	case j.Ended():
	case j.Phase == work.Job_STOPPING:
		return stopping(opChown, j.Job)
	case j.Paused:
		return busy("the job is paused; thaw it first")
	case j.Pull != 0:
		return busy("the job waits for an image; see its file why")
	case j.Update == work.Job_CANARY || j.Update == work.Job_HALTED:
		return busy("an update is unfinished; promote it or roll it back first")
	case !j.Kind.Endless() && j.Top > 0:
		return busy("all tasks would run again; wait until the job has ended, or stop it")
	}
	return nil
}

// handOver makes the next run of a job, for other ids. That run has ended if this one has, and otherwise starts when
// the tasks of this one are gone.
func (j *openJob) handOver(c *command.JobsSubmit) {
	s, reason := j.s, fmt.Sprintf("given to user %d", c.Version.Delegation.GetSubject())
	next := s.create(c, j.LastRun+1)
	if j.Stages == nil {
		next.resize(j.Count)
	}
	if j.Ended() {
		if j.Reason == RestoreReason {
			next.stop(false, RestoreReason)
			if j.Interrupted != nil { // only restores of 0.16 set it, so older replicas never differ here
				next.Interrupted = proto.CloneOf(j.Interrupted)
			}
			s.Delete(key(rowEnded, uint64(next.EndedMs), next.Id)) // see Restore
		} else {
			next.stop(false, reason)
		}
		next.takeName(j.Job)
		return
	}
	next.takeName(j.Job)
	next.FiredMs, j.Child = j.FiredMs, 0 // a cron job misses no run, and its present one goes on
	j.passWaitersTo(next)
	next.Awaits = j.Awaits
	j.stop(false, reason)
	if !j.Ended() {
		next.Awaits = append(next.Awaits, &work.Dependency{Name: j.Name, On: work.Dependency_ENDED, Job: j.Id})
	}
	for _, d := range next.Awaits {
		next.Phase = work.Job_WAITING
		s.Set(key(rowAwaited, d.Job, next.Id), nil)
	}
}

// passWaitersTo has the jobs that wait for j wait for next instead.
func (j *openJob) passWaitersTo(next *openJob) {
	for _, k := range keysUnder(j.s, key(rowAwaited, j.Id)) {
		j.s.Delete(k)
		other := j.s.job(last(k))
		if other == nil {
			continue
		}
		j.s.Set(key(rowAwaited, next.Id, other.Id), nil)
		for _, d := range other.Awaits {
			if d.Job == j.Id {
				d.Job = next.Id
			}
		}
	}
}

// retire kills the tasks of a version that an update is replacing, and keeps the job from returning to it.
func (s *step) retire(d *work.Decision) bool {
	j := s.job(d.Job)
	if j == nil || j.Ended() || j.Version != d.Seen {
		return false
	}
	if j.Stable == d.Count {
		j.Stable, j.Update = j.Effective, work.Job_ROLLING
	}
	for _, page := range keysUnder(s, key(rowPage, j.Id)) {
		for _, t := range j.page(uint32(last(page)) * pageTasks).tasks {
			if t.Active() && t.Version == d.Count {
				j.evict(t, work.Task_UPDATED, true, d.Reason)
			}
		}
	}
	return true
}
