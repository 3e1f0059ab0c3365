package job

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
)

// This file lets a job go on that [Restore] has stopped (docs/design/jobs.md#resuming-after-a-restore).

const droppedUpdate = "the update was dropped: the backup was made during the pull of its image; submit it again"

// Resumable tells whether a restore has stopped a job, and nobody has started, stopped or replaced it since. A
// map/reduce job may still be stopping.
func Resumable(r storage.Reader, j *work.Job) bool {
	return j.GetReason() == RestoreReason && j.Phase != work.Job_SUCCEEDED && ByName(r, j.Name).GetId() == j.Id
}

// Interruption returns what a resumable job was doing. Where its restore has not recorded that, the events tell.
func Interruption(r storage.Reader, j *work.Job) *work.Interrupted {
	if j.Interrupted != nil {
		return j.Interrupted
	}
	shape := Shape(r, j)
	was := &work.Interrupted{Paused: shape.GetSbatch().GetHold() && j.Top == 0}
	waiting, pulling := j.Top == 0 && j.Child == 0, false
	for _, value := range r.Scan(under(key(rowEvents, j.Id))) {
		for _, e := range decode[work.Events](value).Events {
			switch e.What {
			case "paused", "thawed":
				was.Paused = e.What == "paused"
			case "released":
				waiting = false
			case "pulling", "pulled":
				pulling = e.What == "pulling"
			case "halted":
				was.Reason, pulling = e.Detail, false
			case "updated", "restarted":
				was.Reason, pulling = "", false
			}
		}
	}
	if pulling && Spec(r, j.Id, j.Version).GetPull() == nil {
		was.Reason = droppedUpdate
	}
	if waiting {
		was.Awaits = awaitedBefore(r, j, shape)
	}
	return was
}

// awaitedBefore lists the jobs that a waiting job may not have heard of at the time of the backup.
func awaitedBefore(r storage.Reader, j *work.Job, shape *work.Shape) (awaits []*work.Dependency) {
	c := &command.JobsSubmit{Name: strings.TrimSuffix(j.Name, fmt.Sprint("-", j.Id)), Owner: j.Owner, Shape: shape}
	// All that the restore has stopped have its time.
	wasLive := func(other *work.Job) bool {
		return !other.Ended() || other.Reason == RestoreReason || other.EndedMs >= j.EndedMs
	}
	earlier := func(id uint64) bool { return id < j.Id && wasLive(ByID(r, id)) }
	for _, d := range dependenciesAmong(r, c, earlier) {
		if other := ByName(r, d.Name); other == nil || wasLive(other) {
			awaits = append(awaits, &work.Dependency{Name: d.Name, On: d.On, Job: other.GetId()})
		}
	}
	return awaits
}

// Awaited returns the job that a resumed job waits for in place of d; nil if it has been removed. If somebody has run
// that job again since the restore, it is the new run.
func Awaited(r storage.Reader, d *work.Dependency) *work.Job {
	if other := ByID(r, d.Job); other != nil && other.Reason != RestoreReason {
		return other
	}
	return ByName(r, d.Name)
}

// resume continues the job under its id, so that it keeps its finished tasks, their output and its versions. It does
// nothing to a job that is alive, so it can be repeated.
func (j *openJob) resume() error {
	s := j.s
	switch {
	case j.Phase == work.Job_STOPPING:
		return stopping(opControl, j.Job)
	case !j.Ended():
		return nil
	case !Resumable(s, j.Job):
		return j.refuse("only a job that a restore has stopped can be resumed; write start to run this one again")
	case j.Kind == work.Job_EACH:
		return j.refuse("its tasks were for the nodes of the old cluster; write start to run it on the present ones")
	}
	was := Interruption(s, j.Job)
	var awaits []*work.Dependency
	for _, d := range was.Awaits {
		other := Awaited(s, d)
		switch {
		case other == nil:
			return j.refuse("it was waiting for %s, which is gone; write start to run it without waiting", d.Name)
		case Resumable(s, other):
			return dc.Errorf(dc.Busy, opControl, j.Name, "it was waiting for %s; resume that first", d.Name)
		case pathTo(s, other, j.Id, map[uint64]bool{}) != nil:
			return j.refuse("it was waiting for %s, which now waits for it", d.Name)
		}
		awaits = append(awaits, &work.Dependency{Name: d.Name, On: d.On, Job: other.Id})
	}
	if j.Stages != nil && j.Top > 0 { // the results of its tasks went with its scratch files
		next := s.state.LastJob + 1
		if err := j.runAnew(); err != nil {
			return err
		}
		s.job(next).Paused = was.Paused
		return nil
	}
	j.revive(was)
	// A run with a lower id is that of an earlier job with the name, which may have had another owner.
	if run := s.job(j.Child); run != nil && run.Id > j.Id && run.Reason == RestoreReason && run.Ended() {
		run.revive(Interruption(s, run.Job))
		run.settle()
	}
	j.awaitAgain(awaits)
	j.settle()
	return nil
}

// revive undoes the end of a job, and gives the scheduler the records that it has dropped or never loaded.
func (j *openJob) revive(was *work.Interrupted) {
	s := j.s
	s.Delete(key(rowEnded, uint64(j.EndedMs), j.Id))
	s.Set(key(rowLive, j.Id), nil)
	j.Phase, j.Paused, j.Reason, j.Interrupted = work.Job_RUNNING, was.Paused, was.Reason, nil
	j.EndedMs, j.UpdatedMs, j.Stopped, j.Kill = 0, s.Clock(), 0, false
	j.tell("resumed", "")
	for _, number := range Versions(s, j.Id) {
		if j.Uses(number) {
			s.change.Versions = append(s.change.Versions, Spec(s, j.Id, number))
		}
	}
	pages := keysUnder(s, key(rowPage, j.Id))
	if j.Kind.PerNode() { // its tasks are those of the old nodes
		for _, page := range pages {
			s.Delete(page)
		}
		pages, j.Top, j.Count = nil, 0, 0
	}
	all := &work.Tasks{Job: j.Id}
	for _, page := range pages {
		all.Tasks = append(all.Tasks, load[work.Tasks](s, page).Tasks...)
	}
	s.change.Tasks = append(s.change.Tasks, all)
	if v := Spec(s, j.Id, j.Version); v.Pull != nil {
		j.beginPull(j.Owner, v)
	}
	if !j.Kind.Endless() {
		j.recount(all.Tasks)
	}
}

// recount counts the tasks that were stopped before the backup, and fails those that may not run a second time.
func (j *openJob) recount(tasks []*work.Task) {
	shape := j.shape(j.Effective)
	once := shape.NoRequeue || shape.Sbatch.GetNoRequeue()
	var lost []*work.Task
	for _, t := range tasks {
		switch {
		case t.Version != j.Effective:
		case t.State == work.Task_STOPPED:
			j.Stopped++
		case t.State == work.Task_PENDING && once && wasInterrupted(t):
			lost = append(lost, proto.CloneOf(t))
		}
	}
	for _, t := range lost {
		t.State, t.Cause = work.Task_FAILED, work.Task_LOST
		t.Failures++
		j.Failed++
		j.put(t)
		j.tellOf(t, "lost", RestoreReason)
	}
	if len(lost) > 0 {
		j.Reason = "the tasks that were running at the time of the backup have failed, because they may not be requeued"
	}
	if len(lost) > 0 && shape.Together {
		j.stop(false, j.Reason)
	}
}

// wasInterrupted tells whether a restore has ended the last attempt of a pending task that may not be requeued. One
// that was being evicted has kept the reason of that, and would have failed if it had ended by itself.
func wasInterrupted(t *work.Task) bool {
	return t.Reason == RestoreReason || t.Attempt > 0 && (t.Cause == work.Task_MOVED || t.Cause == work.Task_PREEMPTED)
}

// awaitAgain is await for jobs that are known by their ids.
func (j *openJob) awaitAgain(awaits []*work.Dependency) {
	if len(awaits) == 0 || j.Phase != work.Job_RUNNING {
		return
	}
	j.Phase, j.Awaits = work.Job_WAITING, slices.Clone(awaits)
	for _, d := range awaits {
		if other := ByID(j.s, d.Job); other.Ended() {
			j.hear(other)
		} else {
			j.s.Set(key(rowAwaited, other.Id, j.Id), nil)
		}
	}
}

// abandon makes a resumable job one that was stopped on request just now. It stops any other.
func (j *openJob) abandon() {
	if !Resumable(j.s, j.Job) {
		j.stop(false, "")
		return
	}
	j.Reason, j.Interrupted = "", nil
	j.tell("stopped", "")
	if j.Ended() {
		j.EndedMs = j.s.Clock()
		j.s.Set(key(rowEnded, uint64(j.EndedMs), j.Id), nil)
	}
}
