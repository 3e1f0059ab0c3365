package job

import (
	"iter"
	"slices"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
	"missingos/storage/command"
)

// This file keeps a source expected between two attempts of a task (docs/design/volumes.md#missing-sources).

// A sourceUser is a task that may run with a source again.
type sourceUser struct {
	job  *scheduler.Job
	task uint32
	node string // for $DC_NODE
}

// dropAwaited removes the sources with which a task may run again. The caller has found all in their places. ending
// has the attempts whose ends are not committed yet, by fencing token, and whether each is the last of its task.
func (t *term) dropAwaited(inPlace []*command.JobsSource, ending map[uint64]bool) []*command.JobsSource {
	if len(inPlace) == 0 {
		return nil
	}
	t.lock()
	defer t.mu.Unlock()
	users := t.usersLocked(inPlace, ending)
	return slices.DeleteFunc(slices.Clone(inPlace), func(s *command.JobsSource) bool {
		for _, u := range users[s] {
			t.noteInPlaceLocked(s, u)
		}
		return len(users[s]) > 0
	})
}

// usersLocked finds the tasks that may run with some sources again. A record names only the last holder, and others
// may have had the source before it or beside it.
func (t *term) usersLocked(
	sources []*command.JobsSource, ending map[uint64]bool,
) map[*command.JobsSource][]sourceUser {
	users, byPath := map[*command.JobsSource][]sourceUser{}, map[string]*command.JobsSource{}
	for _, s := range sources {
		byPath[sourcePath(s)] = s
		if j := t.broker.Cell.Job(s.Volume.Job); j != nil {
			holder := sourceUser{j, s.Volume.Task, s.Volume.Node}
			if slices.ContainsFunc(startingVersions(j), func(version *scheduler.Version) bool {
				return t.returnsLocked(version, holder.task, ending) && holder.has(version, sourcePath(s))
			}) {
				users[s] = append(users[s], holder)
			}
		}
		for _, a := range t.broker.Cell.DiskTasks(s.Volume.Ino) { // also by another path
			j := a.Version.Job
			if slices.Contains(startingVersions(j), a.Version) && t.returnsLocked(a.Version, a.Index, ending) {
				users[s] = append(users[s], sourceUser{job: j, task: a.Index})
			}
		}
	}
	for j := range t.broker.Cell.Jobs() {
		for version, u := range t.sourceUsersLocked(j) {
			if !t.returnsLocked(version, u.task, ending) {
				continue
			}
			// Anybody can write any path into a spec, but a task that has started has had the right to it.
			uid, task := j.Owner.GetUid(), j.Tasks[u.task]
			trusted := uid == 0 || task.StartedMs != 0 && task.Version == version.Record.Number
			for _, path := range u.paths(version) {
				if s := byPath[path]; s != nil && (trusted || s.Volume.Uid == uid) {
					users[s] = append(users[s], u)
				}
			}
		}
	}
	return users
}

// sourceUsersLocked yields the tasks of a job that have been placed, with each starting version that has a disk or an
// exclusive volume.
func (t *term) sourceUsersLocked(j *scheduler.Job) iter.Seq2[*scheduler.Version, sourceUser] {
	return func(yield func(*scheduler.Version, sourceUser) bool) {
		for _, version := range startingVersions(j) {
			if !slices.ContainsFunc(version.Volumes, isExpected) {
				continue
			}
			for _, task := range j.Tasks {
				if task == nil {
					continue
				}
				u := sourceUser{job: j, task: task.Index}
				if n := t.broker.Cell.Node(task.Node); n != nil {
					u.node = n.Name
				}
				if !yield(version, u) {
					return
				}
			}
		}
	}
}

// returnsLocked tells whether a task has had an attempt, and may have another with one of its starting versions.
func (t *term) returnsLocked(version *scheduler.Version, index uint32, ending map[uint64]bool) bool {
	j := version.Job
	if int(index) >= len(j.Tasks) || j.Tasks[index] == nil || j.Phase == work.Job_STOPPING || givesUp(j, 0) {
		return false
	}
	task := j.Tasks[index]
	last, ends := ending[task.Fence]
	switch {
	case j.Kind.PerNode() && t.cfg.isRemoved(task.Node), !j.Kind.PerNode() && index >= j.Count:
		return false
	case version.Record.Number != j.Effective: // a rollback replaces every task
		return true
	case !task.Active():
		return j.Due(task)
	case ends:
		return !last
	}
	// One that runs has taken its sources, unless it is outdated.
	return task.Version != j.Effective || task.State == work.Task_PLACED && task.Attempt > 1
}

// givesUp tells whether a job has reached its max-failures, or would with some more.
func givesUp(j *scheduler.Job, more int) bool {
	most := j.Versions[j.Version].MaxFailures
	return most > 0 && int(j.Failed)+more >= most
}

// startingVersions are those that a new attempt may have: during an update also the one to which a rollback returns.
func startingVersions(j *scheduler.Job) []*scheduler.Version {
	if stable := j.Versions[j.Stable]; stable != nil && j.Stable != j.Effective {
		return []*scheduler.Version{j.Versions[j.Effective], stable}
	}
	return []*scheduler.Version{j.Versions[j.Effective]}
}

func isExpected(v jobspec.Volume) bool { return v.Source != "" && (v.Exclusive || v.IsDisk()) }

// paths returns the sources of the disks and exclusive volumes that the task has in a version.
func (u sourceUser) paths(version *scheduler.Version) (paths []string) {
	env := sourceVariables(u.job, version, u.task, u.node)
	for _, v := range version.Volumes {
		if isExpected(v) {
			paths = append(paths, v.SourceFor(env))
		}
	}
	return paths
}

// has tells whether the task has a source in a version, as a volume of any kind.
func (u sourceUser) has(version *scheduler.Version, path string) bool {
	env := sourceVariables(u.job, version, u.task, u.node)
	return slices.ContainsFunc(version.Volumes, func(v jobspec.Volume) bool {
		return v.Source != "" && v.SourceFor(env) == path
	})
}
