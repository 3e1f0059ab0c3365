package tree

import (
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
)

// Access is how the trees that show the state of nodes judge their readers. One record of such a tree shows in several
// files, and one file has the records of many jobs.
type Access struct {
	Authorize func(p dc.Principal, verb dc.Verb, path string) error
	Rules     func() *policy.Rules // nil: there are none
	Worker    bool                 // this node is one
}

// Access returns that of the node.
func (e *Env) Access() Access {
	return Access{Authorize: e.Authorize, Rules: e.Auth.Rules, Worker: e.Worker}
}

func (a Access) rules() *policy.Rules {
	if a.Rules == nil {
		return nil
	}
	return a.Rules()
}

// Quiet returns an Access that audits no refusal, for what a user has not asked for.
func (a Access) Quiet() Access {
	rules := a.rules()
	a.Authorize = func(p dc.Principal, verb dc.Verb, path string) error {
		if d := rules.Decide(p, verb, path, false); !d.Allow {
			return dc.Errorf(dc.Denied, "", path, "%s", d.Why)
		}
		return nil
	}
	return a
}

// Admit checks that who may read one of the files that a request may be made for. A refusal names the first.
func (a Access) Admit(who dc.Principal, files ...string) (Viewer, error) {
	rules := a.rules()
	i := slices.IndexFunc(files, func(file string) bool { return rules.Decide(who, dc.VerbRead, file, false).Allow })
	return a.Viewer(who), a.Authorize(who, dc.VerbRead, files[max(0, i)])
}

// Viewer is for a reader that has been admitted.
func (a Access) Viewer(who dc.Principal) Viewer { return Viewer{a, policy.Unnarrowed(who)} }

// A Viewer tells which records to leave out for a reader. It goes by the present rules, and not by the reader's grants:
// a grant of a file is one of all that the file shows. It is safe for concurrent use.
type Viewer struct {
	access Access
	who    dc.Principal
}

// Free tells whether the policy leaves nothing out.
func (v Viewer) Free() bool { return v.access.rules().Free(v.who, "") }

// Reads tells whether the policy lets the reader see a record that has a file of its own.
func (v Viewer) Reads(path string) bool {
	return v.access.rules().Decide(v.who, dc.VerbRead, path, false).Allow
}

// ReadsAll tells whether the policy lets the reader see all that is below a path.
func (v Viewer) ReadsAll(path string) bool {
	return v.access.rules().Decide(v.who, dc.VerbRead, path, true).Allow
}

// Is tells whether the reader is that user, and not a task, which may have fewer rights.
func (v Viewer) Is(uid uint32) bool { return v.who.Job == "" && policy.Subject(v.who) == uid }

// SeesJob tells whether the policy lets the reader see the records of a job. It is true for "", which is no job.
func (v Viewer) SeesJob(job string) bool { return job == "" || v.Reads("jobs/"+job) }

// SeesAllUsers tells whether the reader sees the records of other users. Root does, unless it is on a worker, whose key
// is worth only its own jobs and logins. Administrators do.
func (v Viewer) SeesAllUsers() bool {
	via := v.who.Via
	return via != nil && via.Admin || v.who.UID == 0 && (via == nil || !via.Worker && !v.access.Worker)
}

// Sees tells whether the reader sees a record of a user and a job. Root's records without a job are those of the
// daemons and the machines, which root on a worker does not see.
func (v Viewer) Sees(uid uint32, job string) bool {
	return (v.SeesAllUsers() || uid == v.who.UID && (uid != 0 || job != "")) && v.SeesJob(job)
}
