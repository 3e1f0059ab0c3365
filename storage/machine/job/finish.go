package job

import "missingos/srv/dc/work"

// cannotStart is the exit code of an attempt that its node could not start.
const cannotStart = 126

// finishes tells whether restart.on keeps a service's task, whose attempt has ended by itself, from running again.
func (j *openJob) finishes(t *work.Task, shape *work.Shape, what work.Outcome_What) bool {
	switch {
	case shape.Restart == work.Shape_EXIT || t.Cause != work.Task_NONE || t.Version != j.Effective:
		return false
	case t.Index >= j.Count: // an extra task of update.surge
		return false
	case what == work.Outcome_SUCCEEDED:
		return true
	case what != work.Outcome_FAILED:
		return false
	case j.Effective != j.Stable && !j.shape(j.Version).GetForwardOnly(): // the scheduler must see the update fail
		return false
	case t.StartedMs == 0 && t.Exit == cannotStart: // the program has not run, and the cause may pass
		return false
	}
	return shape.Restart == work.Shape_NEVER || shape.Retries > 0 && t.Failures >= shape.Retries
}

func (j *openJob) finish(t *work.Task, what work.Outcome_What) {
	if t.State = work.Task_SUCCEEDED; what != work.Outcome_SUCCEEDED {
		t.State = work.Task_FAILED
		t.Failures++
	}
	j.countFinished()
}

// countFinished counts the tasks of a service that will not run again. Unlike those of a batch job, they can leave
// and return with the count and with a rollback.
func (j *openJob) countFinished() {
	if j.Kind != work.Job_SERVICE || j.shape(j.Effective).GetRestart() == work.Shape_EXIT {
		return
	}
	j.Succeeded, j.Failed = 0, 0
	for index := range min(j.Top, j.Count) {
		switch t := j.task(index); {
		case j.Due(t):
		case t.State == work.Task_SUCCEEDED:
			j.Succeeded++
		case t.State == work.Task_FAILED:
			j.Failed++
		}
	}
}
