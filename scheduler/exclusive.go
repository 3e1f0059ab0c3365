package scheduler

import (
	"strconv"

	"missingos/srv/dc/work"
)

// exclusiveSources returns the sources of the exclusive volumes of a task that is on a node.
func (r *round) exclusiveSources(j *Job, t *work.Task) (sources []string) {
	v := j.Versions[t.Version]
	for _, volume := range v.Volumes {
		if volume.Exclusive {
			sources = append(sources, volume.SourceFor(map[string]string{
				"DC_INDEX": strconv.Itoa(v.Index(t.Index)), "DC_JOB": j.Name, "DC_NODE": r.byID[t.Node].Name,
			}))
		}
	}
	return sources
}

// holders returns the running tasks of a job by their exclusive sources.
func (r *round) holders(j *Job) map[string]*work.Task {
	holders := map[string]*work.Task{}
	for _, t := range j.Tasks {
		if t.Active() && t.State != work.Task_PLACED {
			for _, source := range r.exclusiveSources(j, t) {
				holders[source] = t
			}
		}
	}
	return holders
}

// standsBy tells whether a task only waits for a volume that another task of its job holds, which says nothing about
// the service's health. That does not excuse a new version that has failed, or a canary whose version does not run.
func (r *round) standsBy(j *Job, t *work.Task, holders map[string]*work.Task) bool {
	if len(holders) == 0 || !r.stays(t) || t.State != work.Task_PLACED {
		return false
	}
	onTrial := j.updating() && t.Version == j.Effective
	for _, source := range r.exclusiveSources(j, t) {
		if holder := holders[source]; holder != nil {
			return !onTrial || t.Failures == 0 && (j.Update != work.Job_CANARY || holder.Version == t.Version)
		}
	}
	return false
}
