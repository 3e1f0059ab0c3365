package scheduler

import (
	"fmt"

	"missingos/srv/dc/work"
)

// wanted is the version that the nth task of a job is to run.
func (j *Job) wanted(nth int, t *work.Task) uint32 {
	held := j.Update == work.Job_HALTED && !j.latest().ForwardOnly() ||
		j.Update == work.Job_CANARY && nth >= j.latest().Update.Canary
	if held && t.GetVersion() != j.Effective && !j.latest().Together && !j.Versions[j.Stable].Together {
		return j.Stable
	}
	return j.Effective
}

func (j *Job) updating() bool { return j.Update == work.Job_CANARY || j.Update == work.Job_ROLLING }

// hasRecovered tells whether all tasks of a halted update have become healthy in the new version.
func (r *round) hasRecovered(d *demand) bool {
	j := d.job
	d.wait.Health = true
	for _, index := range d.indexes {
		t := j.task(index)
		if !r.stays(t) || t.Version != j.Effective || t.ReadyMs == 0 {
			return false
		}
		if healthy := t.ReadyMs + j.latest().Update.Healthy.Milliseconds(); healthy > r.now {
			d.wait.until(healthy)
			return false
		}
	}
	return len(d.indexes) > 0
}

// A survey is how a service's tasks are.
type survey struct {
	outdated, draining []*work.Task
	unwell             int    // not on a node, ending, not ready, or new and not ready for long enough
	failure            string // of an update
}

// roll replaces outdated tasks of a service while fewer than update.parallel are unwell, or with update.surge while
// more extra tasks are healthy. It gives false if it has given up an update: then nothing is to be placed.
func (r *round) roll(d *demand) bool {
	j, policy, s := d.job, d.job.latest().Update, r.survey(d)
	spared, surging := policy.Parallel, j.surge() > 0 && j.Update != work.Job_DONE
	if surging {
		spared = r.tendExtras(d, &s)
	}
	if s.failure != "" {
		decision := &work.Decision{What: work.Decision_HALT, Reason: fmt.Sprintf("the update to version %d has failed: %s", j.Version, s.failure)}
		if policy.Rollback {
			decision.What = work.Decision_ROLLBACK
		}
		r.decide(j, decision)
		return false
	}
	s.draining = r.withDrainingSharers(d, s.draining)
	d.wait.Health = j.updating() || len(s.draining) > 0 || surging
	budget := spared - s.unwell
	for _, t := range s.outdated {
		if (budget > 0 || t.ReadyMs == 0) && !r.closed() { // one that serves nobody costs nothing
			budget -= int(min(t.ReadyMs, 1))
			r.evict(j, t, work.Task_UPDATED, replaced(j))
		}
	}
	d.draining, d.budget = s.draining, budget-spared+policy.Parallel
	switch {
	case j.Update == work.Job_HALTED && j.latest().ForwardOnly() && r.hasRecovered(d):
		r.decide(j, &work.Decision{What: work.Decision_FINISH})
	case !j.updating():
	case len(s.outdated) > 0 || s.unwell > 0:
		d.notes = append(d.notes, fmt.Sprintf("the update waits for %d tasks to be healthy; %d are still to be replaced", s.unwell, len(s.outdated)))
	case j.Update == work.Job_ROLLING:
		r.decide(j, &work.Decision{What: work.Decision_FINISH})
	case policy.Promote:
		r.decide(j, &work.Decision{What: work.Decision_PROMOTE})
	default:
		d.notes = append(d.notes, "the canaries are healthy: write promote or rollback to ctl")
	}
	return true
}

func (r *round) survey(d *demand) (s survey) {
	j, holders := d.job, r.holders(d.job)
	for nth, index := range d.indexes {
		t := j.task(index)
		version, stays := j.wanted(nth, t), r.stays(t)
		switch {
		case stays && t.Version != version && j.Update != work.Job_HALTED:
			s.outdated = append(s.outdated, t)
		case stays && r.byID[t.Node].Draining && !r.keepsPinned(d, t):
			s.draining = append(s.draining, t)
		}
		failsUpdate := j.latest().ForwardOnly() && j.updating() && j.Effective != j.Stable &&
			t.GetState() == work.Task_FAILED
		if finished := !j.Due(t) && !t.Active(); finished && !failsUpdate || r.standsBy(j, t, holders) {
			continue
		}
		well := stays && t.ReadyMs != 0
		if j.updating() && version == j.Effective && j.Effective != j.Stable && (!t.Active() || t.Version == version) {
			well = r.probe(d, &s, index) && well
		}
		if !well {
			s.unwell++
		}
	}
	return s
}

// probe tells whether a task of a new version has been ready for long enough, and notes if it has failed the update.
func (r *round) probe(d *demand, s *survey, index uint32) bool {
	j, t, policy := d.job, d.job.task(index), d.job.latest().Update
	healthy := t.GetReadyMs() + policy.Healthy.Milliseconds()
	deadline := max(j.UpdatedMs, t.GetPlacedMs(), t.GetEndedMs(), t.GetHealthyUntilMs()) + policy.Deadline.Milliseconds()
	switch {
	case t.GetVersion() == j.Effective && t.Failures > 0:
		s.failure = fmt.Sprintf("task %d has ended (%s)", index, t.Reason)
	case t.GetReadyMs() != 0 && healthy <= r.now:
		return true
	case t.GetReadyMs() != 0:
		d.wait.until(healthy)
	case j.latest().ForwardOnly() && t.GetState() == work.Task_RUNNING:
	case deadline <= r.now:
		s.failure = fmt.Sprintf("task %d is not ready after %v", index, policy.Deadline)
	default:
		d.wait.until(deadline)
	}
	return false
}
