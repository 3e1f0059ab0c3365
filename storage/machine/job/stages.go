package job

import (
	"fmt"

	"missingos/srv/dc/work"
	"missingos/storage/machine/internal/codec"
)

// What differs for a map/reduce job (docs/design/mapreduce.md). Such a job has only one version.

// judgeStaged is judge for a task of a map/reduce job.
func (j *openJob) judgeStaged(t *work.Task, o *work.Outcome) {
	twin := j.Stages.Twin(t.Index)
	switch shape := j.shape(t.Version); {
	case twin != 0 && j.task(twin).GetState() == work.Task_SUCCEEDED:
		j.supersede(t.Index, twin)
	case o.What == work.Outcome_SUCCEEDED && t.Index == 0 && (o.Splits == 0 || o.Splits > work.MaxSplits):
		t.Reason = "its node has not reported the splits"
		j.failStaged(t)
	case o.What == work.Outcome_SUCCEEDED:
		t.State = work.Task_SUCCEEDED
		j.Succeeded++
		if t.Index == 0 {
			j.expand(o)
		} else if twin != 0 {
			j.supersede(twin, t.Index)
		}
	case j.Stages.BackupOf(t.Index) != 0: // it is not placed again, and ends with its twin
	case j.Phase == work.Job_STOPPING:
	case t.Cause == work.Task_CANCELLED: // it runs again, because the job needs every task
	case o.What == work.Outcome_FAILED && t.Cause == work.Task_NONE &&
		(t.Failures >= shape.Retries || t.Exit == work.ExitPermanent):
		j.failStaged(t)
	default:
		j.judge(t, o.What)
	}
}

func (j *openJob) failStaged(t *work.Task) {
	t.State = work.Task_FAILED
	t.Failures++
	j.Failed++
	j.stop(true, fmt.Sprintf("task %d (%s) has failed: %s", t.Index, j.Stages.Describe(t.Index), t.Reason))
}

// expand adds the tasks that task 0 has planned, and records where their input is.
func (j *openJob) expand(o *work.Outcome) {
	j.Stages.Splits = o.Splits
	j.Count = j.Stages.Publisher() + 1
	j.tell("planned", fmt.Sprintf("%d splits, %d reducers", o.Splits, j.Stages.Reducers))
	v := Spec(j.s, j.Id, j.Version)
	v.Near = []*work.Version_Near{{}} // for task 0
	for _, near := range o.Near[:min(len(o.Near), int(o.Splits), work.MaxLocatedSplits)] {
		v.Near = append(v.Near, &work.Version_Near{Nodes: near.Nodes[:min(len(near.Nodes), work.MaxSplitNodes)]})
	}
	j.s.Set(key(rowVersion, j.Id, uint64(j.Version)), codec.Encode(v))
	j.s.change.Versions = append(j.s.change.Versions, v)
}

// supersede ends a task whose work its twin has done. It counts as succeeded once it is off its node.
func (j *openJob) supersede(index, twin uint32) {
	t, reason := j.task(index), fmt.Sprintf("task %d finished %s first", twin, j.Stages.Describe(twin))
	if t == nil {
		t = &work.Task{Index: index, Version: j.Version}
	}
	switch {
	case t.Active():
		j.evict(t, work.Task_SURPLUS, true, reason)
	case t.State == work.Task_PENDING:
		t.State, t.Reason = work.Task_SUCCEEDED, reason
		j.Succeeded++
		j.put(t)
	}
}

// backUp adds a task that repeats the work of a slow one.
func (j *openJob) backUp(index uint32) bool {
	if s := j.Stages; !j.task(index).Active() || s.Twin(index) != 0 || len(s.Backups) >= work.MaxBackups {
		return false
	}
	j.tellOf(j.task(index), "slow", fmt.Sprintf("task %d runs %s too", j.Count, j.Stages.Describe(index)))
	j.Stages.Backups = append(j.Stages.Backups, index)
	j.Count++
	return true
}

// restartStaged restarts the tasks that are on nodes. What the others have finished is kept.
func (j *openJob) restartStaged() {
	for index := range j.Top {
		if t := j.task(index); t.Active() {
			j.evict(t, work.Task_RESTARTED, false, "restarted on request")
		}
	}
}

// cleaned ends a job whose scratch files the leader has removed.
func (s *step) cleaned(d *work.Decision) bool {
	j := s.job(d.Job)
	if j == nil || !j.Cleaning() {
		return false
	}
	if j.Succeeded == j.Count { // the output is there, so a stop has come too late
		j.Phase = work.Job_RUNNING
	}
	j.tell("cleaned", d.Reason)
	j.end()
	if j.Reason == RestoreReason { // see Restore
		s.Delete(key(rowEnded, uint64(j.EndedMs), j.Id))
	}
	return true
}
