package job

import (
	"cmp"
	"fmt"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage/machine/internal/codec"
)

const opControl = "job.control"

func (s *step) control(uid uint32, c *work.Control) error {
	j := s.job(c.Job)
	switch {
	case j == nil:
		return dc.Errorf(dc.NotFound, opControl, "", "the job is gone")
	case uid != 0 && uid != j.Owner.Uid:
		return dc.Errorf(dc.NotOwner, opControl, j.Name, "the job belongs to user %d", j.Owner.Uid)
	case c.Task != nil:
		return j.controlTask(c)
	case c.Verb == work.Control_FORGET:
		return j.forget()
	case c.Verb == work.Control_RESUME:
		return j.resume()
	case c.Verb == work.Control_ABANDON:
		j.abandon()
		return nil
	case c.Verb == work.Control_STOP || c.Verb == work.Control_KILL:
		j.stop(c.Verb == work.Control_KILL, "")
		return nil
	case c.Verb == work.Control_PIN_IMAGE && !j.Ended():
		return j.pinImage(c.Image)
	case j.Phase == work.Job_STOPPING:
		return stopping(opControl, j.Job)
	case !j.Ended():
		return j.controlLive(c)
	case c.Verb == work.Control_START || c.Verb == work.Control_RESTART:
		return j.runAnew()
	case c.Verb == work.Control_ROLLBACK && c.Number != 0 && s.passesVersions(j.Job):
		return j.startVersion(c.Number)
	}
	return j.refuse("the job has ended; start it first")
}

func (j *openJob) refuse(format string, args ...any) error {
	return dc.Errorf(dc.Invalid, opControl, j.Name, format, args...)
}

func (j *openJob) controlLive(c *work.Control) error {
	runs := c.Verb == work.Control_RESTART || c.Verb == work.Control_ROLLBACK ||
		c.Verb == work.Control_START && j.Kind == work.Job_CRON
	if runs && j.lacksImage() {
		return j.refuse("the job waits for its image; see its file why")
	}
	switch c.Verb {
	case work.Control_START:
		if j.Kind == work.Job_CRON {
			j.fire(j.FiredMs)
		}
	case work.Control_RESTART:
		return j.restart()
	case work.Control_SIGNAL:
		j.signal(c)
	case work.Control_SCALE:
		return j.scale(c.Number)
	case work.Control_ROLLBACK:
		return j.goBack(c.Number)
	case work.Control_PROMOTE:
		if j.Update != work.Job_CANARY {
			return j.refuse("no update waits with canaries")
		}
		j.promote()
	case work.Control_PAUSE:
		j.pause(c.Freeze)
	case work.Control_THAW:
		j.thaw("")
		j.thawBreakpoints(false)
	case work.Control_SET_BREAKPOINTS:
		return j.setBreakpoints(c.Breakpoints)
	case work.Control_HIT_BREAKPOINT:
		j.hitBreakpoint(c)
	default:
		return j.refuse("%s is no verb of a job", work.Word(c.Verb))
	}
	return nil
}

func (j *openJob) controlTask(c *work.Control) error {
	t := j.task(*c.Task)
	if (c.Verb == work.Control_STOP || c.Verb == work.Control_KILL) && j.cancelPending(*c.Task) {
		return nil
	}
	if !t.Active() {
		return j.refuse("task %d is not on a node", *c.Task)
	}
	switch c.Verb {
	case work.Control_SIGNAL:
		j.signal(c)
	case work.Control_STOP, work.Control_KILL:
		j.evict(t, work.Task_CANCELLED, c.Verb == work.Control_KILL, "stopped on request")
	case work.Control_RESTART:
		j.evict(t, work.Task_RESTARTED, false, "restarted on request")
	case work.Control_MOVE:
		j.evict(t, work.Task_MOVED, false, "moved on request")
	default:
		return j.refuse("%s is no verb of a task", work.Word(c.Verb))
	}
	return nil
}

func (j *openJob) checkHasName() error {
	if ByName(j.s, j.Name).GetId() != j.Id {
		return j.refuse("run %d is not the job that has the name now", j.Run)
	}
	return nil
}

func (j *openJob) runAnew() error {
	if err := j.checkHasName(); err != nil {
		return err
	}
	j.dropPull()
	var next *openJob
	if c := j.again(j.Version); j.s.passesVersions(j.Job) {
		next = j.s.createWithVersions(c, j.Job, j.Version)
	} else {
		next = j.s.create(c, j.LastRun+1)
	}
	if j.Stages == nil {
		next.resize(j.Count)
	}
	next.takeName(j.Job)
	return nil
}

func (j *openJob) restart() error {
	if j.Stages != nil {
		j.restartStaged()
		return nil
	}
	c := j.again(j.Version)
	c.Shape.Canary = c.Shape.Canary && j.Effective != j.Stable // what has proved itself needs none
	j.addVersion("restarted", c.Version, c.Shape)
	return nil
}

func (j *openJob) signal(c *work.Control) {
	j.s.state.LastFence++
	j.Signals = append(j.Signals, &work.Signal{Serial: j.s.state.LastFence, Number: int32(c.Number), Task: c.Task})
	j.Signals = j.Signals[max(0, len(j.Signals)-dc.MaxJobSignals):]
	j.tell("signalled", fmt.Sprint(c.Number))
}

func (j *openJob) scale(count uint32) error {
	switch begun := max(1, min(j.Top, j.Count)); {
	case j.shape(j.Version).Sbatch != nil:
		return j.refuse("a job of sbatch cannot be scaled")
	case j.Kind != work.Job_BATCH && j.Kind != work.Job_SERVICE, j.Stages != nil:
		return j.refuse("a job of type %s cannot be scaled", j.Type())
	case count > dc.MaxJobTasks:
		return j.refuse("%d tasks exceed the limit of %d (MaxJobTasks)", count, dc.MaxJobTasks)
	case count > dc.MaxPlanSteps && j.shape(j.Version).Together:
		return j.refuse("%d tasks together exceed the limit of %d (MaxPlanSteps)", count, dc.MaxPlanSteps)
	case j.Kind == work.Job_BATCH && count < begun:
		return j.refuse("a batch job keeps the tasks that have begun: scale %d or more, or stop it", begun)
	}
	j.Count, j.UpdatedMs = count, j.s.Clock()
	j.tell("scaled", fmt.Sprintf("to %d", count))
	j.countFinished()
	j.settle()
	return nil
}

// goBack rolls back to a version; by default to the stable one while an update is under way, else to the one before.
func (j *openJob) goBack(version uint32) error {
	if j.Stages != nil {
		return j.refuse("a job of type mapreduce has only one version")
	}
	if j.Pull != 0 && version == 0 {
		j.dropPull()
		j.failPull(true, "it was rolled back during its pull")
		return nil
	}
	if j.Stable != j.Effective {
		version = cmp.Or(version, j.lastStable())
	}
	if version == 0 && j.Reason != "" {
		return j.refuse("the update that failed has been rolled back already; to go further, name one of versions/")
	}
	version = cmp.Or(version, j.Version-1)
	if err := j.admitRollback(version); err != nil {
		return err
	}
	j.dropPull()
	j.rollback(version, "")
	return nil
}

func (j *openJob) admitRollback(version uint32) error {
	if j.shape(version) == nil {
		return j.refuse("there is no version %d to go back to; see versions/", version)
	}
	if Spec(j.s, j.Id, version).Pull != nil {
		return j.refuse("the image of version %d was never pulled; submit versions/%[1]d again", version)
	}
	return nil
}

func (j *openJob) promote() {
	if j.Update = work.Job_ROLLING; j.shape(j.Version).Surge > 0 {
		j.UpdatedMs = j.s.Clock() // the deadline of the next extra task begins now
	}
	j.tell("promoted", fmt.Sprintf("version %d", j.Version))
}

// forget discards all runs of the job's name.
func (j *openJob) forget() error {
	if ByName(j.s, j.Name).GetId() != j.Id {
		return dc.Errorf(dc.Busy, "job.forget", j.Name, "the name has gone to another job meanwhile")
	}
	runs := Runs(j.s, j.Name)
	if slices.ContainsFunc(runs, func(run *work.Job) bool { return !run.Ended() }) {
		return dc.Errorf(dc.Busy, "job.forget", j.Name, "the job is alive; echo stop > ctl first (removing never stops a job)")
	}
	j.dropPull()
	for _, run := range runs {
		j.s.discard(run)
	}
	return nil
}

func (s *step) configure(change *work.Settings) error {
	all := Settings(s)
	all.KeepMs = cmp.Or(change.KeepMs, all.KeepMs)
	all.Home = cmp.Or(change.Home, all.Home)
	all.WorkersOnly = cmp.Or(change.WorkersOnly, all.WorkersOnly)
	all.ExpectsBackups = cmp.Or(change.ExpectsBackups, all.ExpectsBackups)
	all.BackupAlerts = cmp.Or(change.BackupAlerts, all.BackupAlerts)
	for _, q := range change.Quotas {
		all.Quotas = slices.DeleteFunc(all.Quotas, func(old *work.Quota) bool { return old.Uid == q.Uid })
		if work.AmountOf(q.Most) != (work.Amount{}) {
			all.Quotas = append(all.Quotas, q)
		}
	}
	if len(all.Quotas) > dc.MaxJobQuotas {
		return dc.Errorf(dc.NoSpace, "job.configure", "", "more than %d users would have quotas (MaxJobQuotas)", dc.MaxJobQuotas)
	}
	s.Set(key(rowSettings), codec.Encode(all))
	s.change.Settings, s.change.Litter = all, true
	return nil
}
