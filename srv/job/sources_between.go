package job

import (
	"slices"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
	"missingos/storage/command"
)

// This file keeps a source expected between two attempts of a task (docs/design/volumes.md#missing-sources).

// dropAwaited removes the sources with which a task is going to run again. ending has the attempts whose ends are not
// committed yet, by fencing token, and whether each is the last of its task.
func (t *term) dropAwaited(sources []*command.JobsSource, ending map[uint64]bool) []*command.JobsSource {
	if len(sources) == 0 {
		return nil
	}
	t.lock()
	defer t.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(sources), func(s *command.JobsSource) bool {
		v := s.Volume
		if j := t.broker.Cell.Job(v.Job); j != nil && t.returnsLocked(j, v.Task, ending) && hasSource(j, s) {
			return true
		}
		// The record names only the last holder, which may have shared a disk with others.
		return slices.ContainsFunc(t.broker.Cell.DiskTasks(v.Ino), func(a scheduler.Allocation) bool {
			j := a.Version.Job
			return slices.Contains(startingVersions(j), a.Version) && t.returnsLocked(j, a.Index, ending)
		})
	})
}

// returnsLocked tells whether a task has had an attempt, and is to have another.
func (t *term) returnsLocked(j *scheduler.Job, index uint32, ending map[uint64]bool) bool {
	if int(index) >= len(j.Tasks) || j.Tasks[index] == nil || j.Phase == work.Job_STOPPING {
		return false
	}
	task := j.Tasks[index]
	last, ends := ending[task.Fence]
	switch {
	case j.Kind.PerNode() && t.cfg.isRemoved(task.Node), !j.Kind.PerNode() && index >= j.Count:
		return false
	case !task.Active():
		return j.Due(task)
	case ends:
		return !last
	}
	return task.State == work.Task_PLACED && task.Attempt > 1 // one that runs has taken its sources
}

// startingVersions are those that a new attempt may have.
func startingVersions(j *scheduler.Job) []*scheduler.Version {
	if j.Update == work.Job_CANARY || j.Update == work.Job_HALTED {
		return []*scheduler.Version{j.Versions[j.Effective], j.Versions[j.Stable]}
	}
	return []*scheduler.Version{j.Versions[j.Effective]}
}

// hasSource tells whether the next attempt of the task that has held a source may have it too.
func hasSource(j *scheduler.Job, s *command.JobsSource) bool {
	return slices.ContainsFunc(startingVersions(j), func(version *scheduler.Version) bool {
		env := sourceVariables(j, version, s.Volume.Task, s.Volume.Node)
		return slices.ContainsFunc(version.Volumes, func(v jobspec.Volume) bool {
			return v.Source != "" && v.SourceFor(env) == sourcePath(s)
		})
	})
}
