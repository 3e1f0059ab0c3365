package job

import (
	"bytes"
	"math"
	"slices"
	"strconv"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// This file has what the jobs of sbatch need. It applies only to shapes with Sbatch or Ids, which release 0.12 never
// stores.

// submitSbatch creates a job whose name ends with its id. It is never another run of a name, of which only the latest
// dc.MaxJobRuns are kept.
func (s *step) submitSbatch(c *command.JobsSubmit) {
	after := dependencies(s, c)
	var id uint64
	c.Name, id = s.numbered(c.Name)
	s.result.Name, s.state.LastJob = c.Name, id-1
	j := s.create(c, 1)
	j.takeName(nil)
	j.Paused = c.Shape.Sbatch.Hold
	j.await(after)
}

// dependencies returns the jobs that a submission waits for. A singleton also waits for all of its owner's live jobs
// with the same submitted name; waiting for the latest alone would let it run early if that is cancelled.
func dependencies(r storage.Reader, c *command.JobsSubmit) []*work.Dependency {
	return dependenciesAmong(r, c, func(id uint64) bool {
		_, live := r.Get(key(rowLive, id))
		return live
	})
}

// dependenciesAmong is dependencies with another meaning of live.
func dependenciesAmong(r storage.Reader, c *command.JobsSubmit, live func(id uint64) bool) []*work.Dependency {
	after := slices.Clip(c.Shape.After)
	if !c.Shape.Sbatch.GetSingleton() {
		return after
	}
	longestSuffix := len("-" + strconv.FormatUint(math.MaxUint64, 10))
	prefix := (c.Name + "-")[:min(len(c.Name)+1, longestName-longestSuffix)]
	span := under(key(rowName))
	span.Start = nameKey(rowName, prefix)
	var ids []uint64
	for k, id := range r.Scan(span) {
		if name, _, _ := tuple.TakeString(k[1:]); !bytes.HasPrefix(name, []byte(prefix)) {
			break
		}
		ids = append(ids, last(id))
	}
	for _, id := range ids {
		if !live(id) {
			continue
		}
		other := ByID(r, id)
		shape := load[work.Shape](r, key(rowShape, id, uint64(other.Version)))
		named := slices.ContainsFunc(c.Shape.After, func(d *work.Dependency) bool { return d.Name == other.Name })
		if !named && other.Owner.Uid == c.Owner.Uid && shape.Sbatch.GetName() == c.Shape.Sbatch.Name {
			after = append(after, &work.Dependency{Name: other.Name, On: work.Dependency_ENDED})
		}
	}
	return after
}

// admitSbatch refuses what a job of sbatch cannot do. j has the submission's name, and may be nil.
func admitSbatch(r storage.Reader, c *command.JobsSubmit, j *work.Job) error {
	const op = "job.submit"
	switch {
	case j != nil && !j.Ended() && load[work.Shape](r, key(rowShape, j.Id, uint64(j.Version))).GetSbatch() != nil:
		return dc.Errorf(dc.Busy, op, c.Name, "the job is alive, and jobs of sbatch have no updates; stop it first")
	case len(dependencies(r, c)) > dc.MaxJobDependencies:
		return dc.Errorf(dc.NoSpace, op, c.Name, "the job would wait for more than %d others (MaxJobDependencies)",
			dc.MaxJobDependencies)
	}
	return nil
}

// cancelPending stops a task of a Slurm array that waits for a node, and tells whether it was one.
func (j *openJob) cancelPending(index uint32) bool {
	before := j.task(index)
	if index >= min(j.Ids, j.Count) || j.Ended() || !j.Due(before) {
		return false
	}
	t := before
	if t == nil {
		t = &work.Task{Index: index, Sealed: &work.Sealed{}}
	}
	t.State, t.Version, t.Cause = work.Task_STOPPED, j.Effective, work.Task_CANCELLED
	t.Reason, t.EndedMs = "stopped on request", j.s.Clock()
	j.Stopped++
	j.put(t)
	j.tellOf(t, "stopped", t.Reason)
	if j.settle(); j.Ended() {
		j.Awaits = nil
	}
	return true
}

// endsInsteadOfRequeue tells whether `requeue: false` or sbatch --no-requeue keeps a task from running again after its
// node was lost or drained, or after a preemption.
func (j *openJob) endsInsteadOfRequeue(t *work.Task, shape *work.Shape, what work.Outcome_What) bool {
	requeues := !shape.NoRequeue && !shape.Sbatch.GetNoRequeue()
	if requeues || j.Phase == work.Job_STOPPING || t.Cause == work.Task_RESTARTED {
		return false
	}
	return what != work.Outcome_FAILED || t.Cause != work.Task_NONE || shape.Together
}
