package job

import (
	"missingos/srv/dc/work"
	"missingos/storage/command"
	"missingos/storage/machine/job/legacy"
)

// upgrade takes over a job of version 0.5 under its id. Its tasks ended with their daemons, so what had not finished runs again.
func (s *step) upgrade(c *command.JobsSubmit) {
	old, tasks := legacy.Take(s, c.Name)
	if old == nil {
		return
	}
	c.Owner = &work.Owner{Uid: old.Uid, Gid: old.Gid, Groups: old.Groups}
	j := s.createAs(old.Id, c, 1)
	j.takeName(nil)
	j.Count, j.SubmittedMs = old.Shape.Count, old.SubmittedMs
	for index, was := range tasks {
		if was == nil {
			continue
		}
		t := &work.Task{
			Index: uint32(index), Attempt: was.Attempt, Version: j.Effective, Fence: was.Fence, Node: was.Node, Failures: was.Failures, Exit: was.Exit,
			Reason: was.Reason, PlacedMs: was.PlacedMs, StartedMs: was.StartedMs, EndedMs: was.EndedMs,
		}
		switch {
		case was.Generation != old.Generation:
			t.Failures = 0
		case was.State == command.JobTaskState_JOB_TASK_STATE_SUCCEEDED:
			t.State = work.Task_SUCCEEDED
			j.Succeeded++
		case was.State == command.JobTaskState_JOB_TASK_STATE_FAILED:
			t.State = work.Task_FAILED
			j.Failed++
		}
		j.put(t)
	}
	if j.settle(); old.Phase != command.JobPhase_JOB_PHASE_RUNNING {
		j.stop(false, "")
	}
}
