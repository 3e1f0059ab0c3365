package scheduler

import "missingos/srv/dc/work"

// awaitThaw ends a job's freeze when its time is over.
func (r *round) awaitThaw(d *demand) {
	if due := d.job.Freeze.UntilMs; due <= r.now {
		r.decide(d.job, &work.Decision{What: work.Decision_THAW, DueMs: due})
	} else {
		d.wait.until(due)
	}
}
