package scheduler

import (
	"fmt"

	"missingos/srv/dc/work"
)

// With update.surge, an update runs extra tasks of the new version at the indexes from the job's count on. Each one
// that is healthy lets one ordinary task be replaced in place. When the update is over they are stopped, so a service
// always ends with the indexes that it had.

// surge is the number of indexes that extra tasks may have.
func (j *Job) surge() uint32 { return min(uint32(j.latest().Update.Surge), j.Count) }

// isExtra tells whether a task is at such an index, while it may be needed.
func (j *Job) isExtra(t *work.Task) bool {
	return j.Update != work.Job_DONE && j.Held == "" && t.Index >= j.Count && t.Index < j.Count+j.surge()
}

// tendExtras asks for the extra tasks that are missing, and ends those that are not needed. It returns how many are
// healthy, and notes in s if one has failed the update.
func (r *round) tendExtras(d *demand, s *survey) (healthy int) {
	j, serving := d.job, 0
	for _, t := range s.outdated {
		serving += int(min(t.ReadyMs, 1))
	}
	wanted, uncovered := 0, s.unwell
	if serving > 0 {
		wanted = serving + s.unwell
	}
	var others []*work.Task
	var free []uint32
	for index := j.Count; index < j.Count+j.surge(); index++ {
		switch t := j.task(index); {
		case wanted > 0 && r.stays(t) && t.Version == j.Effective:
			wanted--
			if r.probeExtra(d, s, index) {
				healthy++
				uncovered--
			}
		case r.stays(t):
			others = append(others, t)
		case !t.Active():
			free = append(free, index)
		}
	}
	for _, t := range others { // they go on serving in place of ordinary tasks that do not
		if t.ReadyMs != 0 && uncovered > 0 && (j.updating() || !r.byID[t.Node].Draining) {
			uncovered--
		} else if !r.closed() {
			r.evict(j, t, work.Task_SURPLUS, "the update does not need this extra task any more")
		}
	}
	d.extras = free[:min(len(free), wanted)]
	for _, index := range d.extras {
		failed := j.task(index).GetVersion() == j.Effective && j.task(index).Failures > 0
		if failed || len(free) == int(j.surge()) { // with some on nodes, the update goes on
			r.probeExtra(d, s, index)
		}
	}
	if serving > 0 && healthy == 0 {
		d.notes = append(d.notes, fmt.Sprintf("no task is replaced before an extra one, from task %d on, is healthy "+
			"(update.surge)", j.Count))
	}
	return healthy
}

// probeExtra tells whether an extra task is healthy. As with the others, a rollback waits only until it is ready.
func (r *round) probeExtra(d *demand, s *survey, index uint32) bool {
	if d.job.Effective == d.job.Stable {
		return d.job.task(index).GetReadyMs() != 0
	}
	return r.probe(d, s, index)
}
