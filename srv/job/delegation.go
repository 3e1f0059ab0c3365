package job

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// A submitter is a caller with all that limits the specs it may run. The mounts of a task are in Via.Only.
type submitter struct {
	dc.Principal
	secrets     []string // of a task
	withdrawal  uint64   // in the delegation of a task
	ownServices bool     // in the spec of a task
}

// submitter looks up the spec of a caller that is a task. The job may have ended since: a file is submitted some time
// after it is closed.
func (t *term) submitter(p dc.Principal) (submitter, error) {
	v := *via(p)
	if p.Job == "" || v.Version == 0 { // its mount refuses an older task that has mounts
		return submitter{Principal: p}, nil
	}
	var kept *work.Version
	if err := t.replica.Local(func(rd storage.Reader) error {
		kept = job.Spec(rd, v.JobID, v.Version)
		return nil
	}); err != nil {
		return submitter{}, err
	}
	if kept == nil {
		return submitter{}, dc.Errorf(dc.Denied, "", "", "version %d of the calling job %s is gone", v.Version, p.Job)
	}
	spec, err := jobspec.ParseKept(kept.Spec, kept.Sbatch)
	if err != nil {
		return submitter{}, err
	}
	v.Narrowed, v.Only, p.Via = len(spec.Mounts) > 0, work.Grants(spec.ReachFor(p.UID)), &v
	return submitter{
		Principal: p, secrets: spec.Secrets, withdrawal: kept.Delegation.GetWithdrawal(),
		ownServices: spec.Sbatch.OwnServices,
	}, nil
}

// reachesOwnServices tells whether the caller may have a job connect to all private services of its user.
func (by submitter) reachesOwnServices() bool {
	return by.ownServices || by.InSSHSession() || by.Job == "" && !via(by.Principal).Narrowed
}

// admitSubmission checks a new spec for a job of a name, which may be empty. The delegation is nil if it would say
// nothing that the job's owner does not.
func (t *term) admitSubmission(ctx context.Context, p dc.Principal, name string, spec *jobspec.Spec) (
	by submitter, _ *work.Delegation, err error,
) {
	if by, err = t.submitter(p); err != nil {
		return by, nil, err
	}
	if err := t.cfg.refreshRules(ctx, p); err != nil {
		return by, nil, err
	}
	if shut := t.cfg.Formats.Check(dc.Format014); shut != nil && spec.Sbatch.BeginMs != 0 {
		return by, nil, dc.Errorf(dc.Unsupported, "", "", "sbatch.begin: %w", shut)
	}
	var files []string
	if name != "" {
		files = append(files, pathOf(name, "spec"))
	}
	if name == "" || spec.FromSbatch() { // the state machine chooses the name
		files = append(files, tree)
	}
	for _, file := range files {
		for _, verb := range []dc.Verb{dc.VerbWrite, dc.VerbExec} {
			if err := t.cfg.Auth.Authorize(by.Principal, verb, file); err != nil {
				return by, nil, err
			}
		}
	}
	if err := t.cfg.checkSpec(ctx, by, name, spec); err != nil {
		return by, nil, err
	}
	rules, v := t.cfg.Auth.Rules(), via(by.Principal)
	d := &work.Delegation{
		Subject: policy.Subject(p), Narrowed: v.Narrowed, Contained: !spec.Host && (rules.Enforce() || confined(p)),
	}
	if p.AtSSHGateway() {
		if err := t.cfg.Formats.Check(dc.Format014); err != nil {
			return by, nil, err
		}
		d.SshUser, d.SshKey, d.Contained = v.User, string(v.Key), true
	}
	if d.Parents, err = parentsOf(rules, p); err != nil {
		return by, nil, err
	}
	if d.Withdrawal, err = t.cfg.withdrawalSeen(ctx, rules, by); err != nil {
		return by, nil, err
	}
	owner := &work.Owner{Uid: p.UID, Gid: p.GID, Groups: p.Groups}
	if err := t.cfg.checkWithdrawn(submissionOf(owner, &work.Version{Delegation: d}, spec)); err != nil {
		return by, nil, err
	}
	if d.Subject == p.UID && !d.Narrowed && !d.Contained && len(d.Parents) == 0 && d.Withdrawal == 0 {
		d = nil
	}
	return by, d, nil
}

// confined tells whether p must not get at a host: it is on a worker, or a contained task.
func confined(p dc.Principal) bool { return via(p).Worker || p.Job != "" && !via(p).Believed }

// lineage lists the jobs whose rules hold for p, the oldest first. An SSH session is left out, or a spec would have
// other rights, and replace its tasks, each time that its user logs in and submits it.
func lineage(p dc.Principal) []string {
	parents := via(p).Parents
	if p.Job == "" || p.InSSHSession() || slices.Contains(parents, p.Job) {
		return parents
	}
	return append(slices.Clone(parents), p.Job)
}

// parentsOf lists the jobs above a job that p submits. A chain of jobs that each submit the next may be of any length,
// so beyond the limit it forgets one that no rule names, other than the first and the last.
func parentsOf(rules *policy.Rules, p dc.Principal) ([]string, error) {
	parents := lineage(p)
	for len(parents) > dc.MaxJobDepth {
		at := slices.IndexFunc(parents[1:len(parents)-1], func(name string) bool { return !rules.NamesJob(name) })
		if at < 0 {
			return nil, dc.Errorf(dc.Denied, "", "",
				"the job would be below more than %d jobs that the policy names (MaxJobDepth)", dc.MaxJobDepth)
		}
		parents = slices.Concat(parents[:at+1], parents[at+2:])
	}
	return parents, nil
}

// checkSpec refuses a spec whose tasks would have more than its submitter.
func (c *Config) checkSpec(ctx context.Context, by submitter, name string, spec *jobspec.Spec) error {
	if spec.Host {
		err := cmp.Or(c.mayLeaveSandbox(by.Principal), checkMounts(by.Principal, spec))
		if err != nil {
			c.auditHost(by.Principal, name, err)
			return dc.Errorf(dc.KindOf(err), "", "", "host: %w", err)
		}
	}
	if err := cmp.Or(c.checkPriority(by.Principal, spec), checkMounts(by.Principal, spec)); err != nil {
		return err
	}
	if err := cmp.Or(c.checkUser(by.Principal, spec), c.checkDevices(by.Principal, spec)); err != nil {
		return err
	}
	if spec.Sbatch.OwnServices && !by.reachesOwnServices() {
		return dc.Errorf(dc.Denied, "", "", "sbatch.own-services: a login with --only, or a job that does not reach "+
			"its owner's private services itself, cannot pass that on")
	}
	for i, part := range spec.Parts() {
		// A name with a tag is judged by the files that it may stand for.
		images := part.ImagePathsFor(by.UID)
		for _, image := range images[min(1, max(0, len(images)-1)):] {
			if err := c.Auth.AuthorizeBelow(by.Principal, dc.VerbRead, image); err != nil {
				return dc.Errorf(dc.KindOf(err), "", "", "%s: %w", imageKey(spec, i), err)
			}
		}
	}
	return c.checkNamedSecrets(ctx, by, spec.NamedSecrets())
}

// checkNamedSecrets refuses secrets that a submitter may not give to a job.
func (c *Config) checkNamedSecrets(ctx context.Context, by submitter, secrets []string) error {
	if len(secrets) == 0 {
		return nil
	}
	if err := checkSecrets(c.Auth, by, secrets); err != nil {
		return err
	}
	if by.InSSHSession() {
		return c.CheckSessionSecrets(ctx, policy.Subject(by.Principal), secrets)
	}
	return c.CheckSecrets(ctx, policy.Subject(by.Principal), secrets)
}

func (c *Config) checkPriority(p dc.Principal, spec *jobspec.Spec) error {
	if p.AtSSHGateway() { // an administrator has chosen it
		return nil
	}
	if most := c.Auth.Rules().MaxPriority(p); spec.Priority > most {
		return dc.Errorf(dc.Denied, "", "", "priority %d is above the max-priority of user %d; "+
			"put `priority: %d` into the spec, or ask an administrator", spec.Priority, policy.Subject(p), most)
	}
	return nil
}

// checkMounts refuses a spec that reaches beyond the paths of a narrowed caller.
func checkMounts(p dc.Principal, spec *jobspec.Spec) error {
	v := via(p)
	if !v.Narrowed {
		return nil
	}
	own := "the --only paths of this login"
	if p.Job != "" {
		own = "the mounts of job " + p.Job
	}
	if len(spec.Mounts) == 0 {
		return dc.Errorf(dc.Denied, "", "", "the spec needs mounts that lie within %s", own)
	}
	if spec.HasLocalVolume() {
		return dc.Errorf(dc.Denied, "", "", "volumes: a local volume lies outside %s", own)
	}
	for _, mount := range slices.Sorted(maps.Keys(spec.Mounts)) {
		covers := func(g dc.Grant) bool { return policy.Within(mount, g.Path) && (g.Write || !spec.Mounts[mount]) }
		if !slices.ContainsFunc(v.Only, covers) {
			return dc.Errorf(dc.Denied, "", "", "mounts: /dc/%s gives more than %s", mount, own)
		}
	}
	return nil
}

// checkSecrets refuses secrets that a caller does not have, whatever its user may do.
func checkSecrets(auth Authority, by submitter, names []string) error {
	p := by.Principal
	if p.Job != "" { // it has them by its spec, not by its mounts
		v := *via(p)
		v.Narrowed, v.Only, p.Via = false, nil, &v
	}
	for _, name := range names {
		if p.Job != "" && !p.InSSHSession() && !slices.Contains(by.secrets, name) {
			return dc.Errorf(dc.Denied, "", "", "secrets: job %s does not have the secret %s itself", p.Job, name)
		}
		if err := auth.Authorize(p, dc.VerbRead, policy.SecretPath(name)); err != nil {
			return err
		}
	}
	return nil
}
