package job

import (
	"fmt"
	"time"

	"missingos/srv/dc/work"
)

// pause stops the job's tasks; with a freeze, for a limited time. A second freeze only moves the end. A freeze does not
// give an end to a plain pause.
func (j *openJob) pause(f *work.Freeze) {
	if f == nil {
		j.Paused, j.Freeze = true, nil
		j.tell("paused", "")
		return
	}
	now := j.s.Clock()
	next := &work.Freeze{Reason: f.Reason, SinceMs: now, UntilMs: now + f.ForMs}
	if j.Freeze != nil {
		next.Reason, next.SinceMs = j.Freeze.Reason, j.Freeze.SinceMs
	} else if j.Paused {
		return
	}
	j.Paused, j.Freeze = true, next
	j.tell("frozen", fmt.Sprintf("for %s", time.Duration(f.ForMs)*time.Millisecond)) // the reason is private
}

func (j *openJob) thaw(why string) {
	j.Paused, j.Freeze, j.UpdatedMs = false, nil, j.s.Clock()
	j.tell("thawed", why)
}

// endFreeze thaws a job unless its freeze has changed since the scheduler saw it.
func (s *step) endFreeze(d *work.Decision) bool {
	j := s.job(d.Job)
	if j == nil || j.Freeze == nil || j.Freeze.UntilMs != d.DueMs {
		return false
	}
	j.thaw("the freeze has expired")
	j.thawBreakpoints(true)
	return true
}
