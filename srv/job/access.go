package job

import (
	"cmp"
	"context"
	"fmt"
	"path"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// An Authority is a node's copy of the policy; *cache.Cache is one. Its methods record refusals in the audit log.
type Authority interface {
	Rules() *policy.Rules
	Authorize(p dc.Principal, verb dc.Verb, path string) error
	AuthorizeBelow(p dc.Principal, verb dc.Verb, path string) error
}

// noPolicy is mode open without rules.
type noPolicy struct{}

func (noPolicy) Rules() *policy.Rules { return nil }

func (n noPolicy) Authorize(p dc.Principal, verb dc.Verb, path string) error {
	if d := n.Rules().Decide(p, verb, path, false); !d.Allow {
		return dc.Errorf(dc.Denied, "", path, "%s", d.Why)
	}
	return nil
}

func (n noPolicy) AuthorizeBelow(p dc.Principal, verb dc.Verb, path string) error {
	return n.Authorize(p, verb, path)
}

const tree = "jobs"

// pathOf is the path below /dc of a job's directory, or of a file in it.
func pathOf(name string, file ...string) string {
	return path.Join(append([]string{tree, name}, file...)...)
}

// via is p's delegation; without one, that of a caller whose uid is believed.
func via(p dc.Principal) *dc.Delegation {
	if p.Via == nil {
		return &dc.Delegation{Subject: p.UID, Believed: true}
	}
	return p.Via
}

// checkOwner stands in for the kernel's check of a job's private files, where that cannot be relied on. A task of root
// has no capabilities, so the kernel would refuse it too. Nobody administers from a worker.
func checkOwner(p dc.Principal, name string, owner *work.Owner) error {
	if !p.NeedsModes() || p.UID == owner.GetUid() || privileged(p) && !via(p).Worker {
		return nil
	}
	return dc.Errorf(dc.Denied, "", pathOf(name), "the job belongs to user %d", owner.GetUid())
}

// mayRead tells whether p may see a job's state. It records no refusal.
func (c *Config) mayRead(p dc.Principal, j *work.Job) bool {
	rules := c.Auth.Rules()
	return rules.Free(p, tree) || rules.Decide(p, dc.VerbRead, pathOf(j.Name), false).Allow
}

// hideOutput removes the output from tasks that go to a worker, unless srv/stash would let p read the files of their
// job. On a member, the mount checks each file.
func (c *Config) hideOutput(p dc.Principal, j *work.Job, tasks []*work.Task) {
	if !via(p).Worker ||
		p.UID == j.Owner.GetUid() && c.Auth.Rules().Decide(p, dc.VerbRead, pathOf(j.Name), true).Allow {
		return
	}
	for _, t := range tasks {
		for _, span := range []*work.Span{t.Sealed.GetStdout(), t.Sealed.GetStderr()} {
			if span != nil {
				span.Data = nil
			}
		}
	}
}

// attributesOf is what stat shows of a job's directory, which the policy does not hide.
func attributesOf(j *work.Job) *work.Job {
	return &work.Job{
		Id: j.Id, Name: j.Name, Run: j.Run, Version: j.Version, Child: j.Child, SubmittedMs: j.SubmittedMs,
		Owner: &work.Owner{Uid: j.Owner.GetUid(), Gid: j.Owner.GetGid()},
	}
}

// listReadable is job.List without the jobs that p may not read. A page is short only at the end.
func (c *Config) listReadable(rd storage.Reader, p dc.Principal, after string, limit int) (jobs []*work.Job) {
	for len(jobs) < limit {
		some := job.List(rd, after, limit-len(jobs))
		if len(some) == 0 {
			break
		}
		for _, j := range some {
			if after = j.Name; c.mayRead(p, j) {
				jobs = append(jobs, j)
			}
		}
	}
	return jobs
}

// administers returns nil if p may run jobs without a sandbox and change the settings. It records no refusal. what
// completes "only root may".
func (c *Config) administers(p dc.Principal, what string) error {
	rules := c.Auth.Rules()
	d := rules.Decide(p, dc.VerbAdmin, tree, false)
	switch {
	case via(p).Worker:
		return dc.Errorf(dc.Denied, "", "", "nobody on a worker may %s; log in on a full member", what)
	case d.Allow && p.Job == "":
		return nil
	case !rules.Enforce() && !privileged(p):
		return dc.Errorf(dc.NotOwner, "", "", "only root, outside of tasks, may %s", what)
	case p.Job != "":
		return dc.Errorf(dc.Denied, "", "", "no task may %s", what)
	}
	return dc.Errorf(dc.Denied, "", "", "it takes admin on /dc/jobs to %s: %s", what, d.Why)
}

func (c *Config) mayLeaveSandbox(p dc.Principal) error {
	return c.administers(p, "run a job without a sandbox")
}

// auditHost records the outcome of a request to run a job without a sandbox.
func (c *Config) auditHost(p dc.Principal, name string, err error) {
	result := "ok"
	if err != nil {
		result = err.Error()
	}
	c.Audit(dc.AuditEvent{Who: p, Act: "host", Path: pathOf(name), Result: result})
}

// auditShared records what a person of a shared account has done to a job. The job's owner does not tell who that was.
func (c *Config) auditShared(p dc.Principal, act, path string, err error) {
	if p.Key() != "" {
		c.Audit(dc.AuditEvent{Who: p, Act: act, Path: path, Result: dc.AuditResult(err)})
	}
}

func (c *Config) admitConfigure(p dc.Principal, changes bool) error {
	const ctl = tree + "/.dc/ctl"
	if !changes {
		return c.Auth.Authorize(p, dc.VerbRead, ctl)
	}
	if err := c.administers(p, "change the settings of jobs"); err != nil {
		return dc.Wrap(err, "job.configure", "")
	}
	return c.Auth.Authorize(p, dc.VerbWrite, ctl)
}

// admitControl checks a line of a ctl file. If the line starts tasks, it returns their job and spec.
func (t *term) admitControl(ctx context.Context, p dc.Principal, c *work.Control) (
	j *work.Job, _ *jobspec.Spec, err error,
) {
	const op = "job.control"
	if c == nil {
		return nil, nil, dc.Errorf(dc.Invalid, op, "", "the request has no command")
	}
	var version *work.Version
	var workspace bool
	read := func(rd storage.Reader) error {
		if j = job.ByID(rd, c.Job); j != nil {
			version, workspace = job.Spec(rd, j.Id, versionRunBy(c, j)), job.IsWorkspace(rd, j)
		}
		return nil
	}
	// The caller has found the job's id in a confirmed view, so this replica has the job unless it has been deposed.
	if err = t.replica.Local(read); err == nil && j == nil {
		err = t.replica.View(ctx, read)
	}
	if err == nil && j == nil && c.Verb == work.Control_FORGET && c.Task == nil {
		return nil, nil, nil // this request may have removed it, and then gets its stored result
	}
	if err != nil || j == nil {
		return nil, nil, cmp.Or(err, error(dc.Errorf(dc.NotFound, op, "", "the job is gone")))
	}
	file := controlFile(c, j.Name)
	if err := cmp.Or(t.cfg.Auth.Authorize(p, dc.VerbWrite, file), checkOwner(p, j.Name, j.Owner)); err != nil {
		return nil, nil, err
	}
	if workspace && (c.Verb == work.Control_RESTART || c.Verb == work.Control_MOVE) {
		return nil, nil, dc.Errorf(dc.Invalid, op, j.Name,
			"a workspace runs only once; stop it, and the next login starts another")
	}
	if version == nil || p.UID != 0 && p.UID != j.Owner.GetUid() { // the state machine refuses a stranger
		return nil, nil, nil
	}
	if version.Delegation.GetSshUser() != "" {
		return nil, nil, dc.Errorf(dc.Invalid, op, j.Name, "only a login starts the task of an SSH session")
	}
	spec, err := jobspec.ParseKept(version.Spec, version.Sbatch)
	if err != nil {
		return nil, nil, nil // it cannot run, and its file why says so
	}
	err = cmp.Or(t.admitRerun(ctx, p, c, j.Name, spec),
		t.cfg.checkWithdrawn(submissionOf(j.Owner, version, spec)))
	if err != nil {
		return nil, nil, dc.Wrap(err, op, j.Name)
	}
	return j, spec, nil
}

// admitRerun checks a line that starts tasks of a spec which was accepted earlier.
func (t *term) admitRerun(ctx context.Context, p dc.Principal, c *work.Control, name string, spec *jobspec.Spec) error {
	if c.Verb == work.Control_SCALE && !confined(p) {
		return t.cfg.checkPriority(p, spec)
	}
	if err := t.cfg.Auth.Authorize(p, dc.VerbExec, pathOf(name, "ctl")); err != nil {
		return err
	}
	// The job goes on with its own user's secrets and images, which an administrator's need not match.
	if c.Verb == work.Control_RESUME && t.cfg.mayBeAnybody(p) && !via(p).Narrowed {
		return nil
	}
	if via(p).Believed && !t.cfg.Auth.Rules().Enforce() { // in mode open, who may write ctl may start the job
		return t.cfg.checkPriority(p, spec)
	}
	by, err := t.submitter(p)
	if err != nil {
		return err
	}
	return t.cfg.checkSpec(ctx, by, name, spec)
}

// versionRunBy is the version of which a line starts further tasks; 0 if it starts none.
func versionRunBy(c *work.Control, j *work.Job) uint32 {
	switch {
	case c.Task != nil:
	case c.Verb == work.Control_START && (j.Ended() || j.Kind == work.Job_CRON),
		c.Verb == work.Control_RESTART && j.Ended(), c.Verb == work.Control_RESUME,
		c.Verb == work.Control_SCALE && c.Number > j.Count:
		return j.Version
	case c.Verb == work.Control_ROLLBACK && j.Stable != j.Effective:
		return cmp.Or(c.Number, j.Stable)
	case c.Verb == work.Control_ROLLBACK:
		return cmp.Or(c.Number, j.Version-1)
	}
	return 0
}

// controlFile is the path at which a line is written.
func controlFile(c *work.Control, name string) string {
	switch {
	case c.Task != nil && c.Verb != work.Control_MOVE:
		return pathOf(name, "tasks", fmt.Sprint(*c.Task), "ctl")
	case c.Task == nil && c.Verb == work.Control_FORGET:
		return pathOf(name)
	}
	return pathOf(name, "ctl")
}
