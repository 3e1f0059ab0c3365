package scheduler

import "missingos/srv/dc/work"

// sessionWaitMs is longer than a gateway waits for the task of a session.
const sessionWaitMs = 2 * 60 * 1000

// isSession tells whether the version is that of an SSH session (docs/design/ssh.md).
func (v *Version) isSession() bool { return v.Record.Delegation.GetSshUser() != "" }

func (j *Job) isSession() bool {
	for _, v := range j.Versions {
		if v.isSession() {
			return true
		}
	}
	return false
}

// endSession tells whether a session is over, and then ends it. A session has one attempt of one task. Any other would
// have no client, and would give its node the rights of a login.
func (r *round) endSession(d *demand) bool {
	j := d.job
	kill := func(why string) { r.decide(j, &work.Decision{What: work.Decision_KILL, Reason: why}) }
	switch t := j.task(0); {
	case j.Version != 1 || j.Count != 1:
		kill("an SSH session cannot be restarted, updated or scaled")
	case r.stays(t) && r.byID[t.Node].Draining:
		r.evict(j, t, work.Task_MOVED, drained)
	case t.Active():
		return t.Cause != work.Task_NONE
	case t.GetAttempt() > 0:
		kill("the task of an SSH session runs only once")
	case r.now >= j.SubmittedMs+sessionWaitMs:
		kill("the SSH session has found no node in time")
	default:
		d.wait.until(j.SubmittedMs + sessionWaitMs)
		return false
	}
	return true
}
