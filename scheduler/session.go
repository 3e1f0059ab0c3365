package scheduler

import (
	"fmt"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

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

// isShared tells whether a session is the workspace that its user's connections share, and not that of one connection.
// Only the name shows that: ssh-USER-workspace, perhaps with a suffix.
func (v *Version) isShared() bool {
	const longestUser = 40 // in the name of a session
	prefix := len("ssh-") + min(len(v.Record.Delegation.GetSshUser()), longestUser)
	return v.Private && len(v.Name) > prefix && strings.HasPrefix(v.Name[prefix:], "-workspace")
}

// sessions counts the tasks of a user that are SSH sessions.
type sessions struct {
	shared, single int64
	unreserved     work.Amount // what the specs of the unreserved single ones ask for
}

func (s *sessions) add(sign int64, v *Version) {
	if v.isShared() {
		s.shared += sign
		return
	}
	if s.single += sign; v.unreserved() {
		s.unreserved.Add(sign, v.Spec.Need)
	}
}

// charged returns what the quota of its owner has to hold for one more task of v. Unreserved sessions count only
// against further sessions, or there would be no bound on those.
func (v *Version) charged() (used, need work.Amount) {
	u := v.Job.user
	if used = u.used; !v.isSession() {
		return used, v.Need
	}
	used.Add(1, u.sessions.unreserved)
	return used, v.Spec.Need
}

// isFirstSession tells whether v may start although the quota is full: its user must be able to log in and stop jobs.
func (v *Version) isFirstSession() bool {
	switch u := v.Job.user; {
	case !v.isSession():
		return false
	case v.isShared() && v.Record.Delegation.SshKey != "": // each key has its own
		return u.sessions.shared < dc.MaxUserKeys
	case v.isShared():
		return u.sessions.shared == 0
	default:
		return u.sessions.single == 0 && (v.Private || v.Spec.Need.Share(u.quota) <= 1)
	}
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
		kill(r.whyOver(t))
	case r.now >= j.SubmittedMs+sessionWaitMs:
		kill("the SSH session has found no node in time")
	default:
		d.wait.until(j.SubmittedMs + sessionWaitMs)
		return false
	}
	return true
}

// whyOver says why the attempt of a session has ended. The next login shows that to its user.
func (r *round) whyOver(t *work.Task) string {
	const once = "the task of an SSH session runs only once"
	switch n := r.byID[t.Node]; {
	case t.Cause == work.Task_LOST:
		return fmt.Sprintf("its node %s was lost, and %s", n.Name, once)
	case t.Cause == work.Task_MOVED && (n.Draining || t.Reason == drained):
		return fmt.Sprintf("its node %s was drained, and %s", n.Name, once)
	case t.Cause == work.Task_MOVED:
		return "it was moved on request, and " + once
	case t.Cause == work.Task_PREEMPTED:
		return "it was preempted by a job of a higher priority, and " + once
	}
	return once
}
