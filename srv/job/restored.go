package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/internal/backupjob"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// This file judges the jobs that a restore has stopped (docs/design/jobs.md#resuming-after-a-restore).

const (
	// restoredPage is how many names one call looks at. Each may need a call to the meta group for its secrets.
	restoredPage = 128
	// composeVariable is PROJECT/SERVICE in the jobs of Compose.
	composeVariable = "DC_COMPOSE"
)

// A restoredJob is a resumable job with all that is needed to judge it.
type restoredJob struct {
	*work.Job
	version  *work.Version
	spec     *jobspec.Spec // nil if it cannot be read
	was      *work.Interrupted
	schedule bool     // of backups
	gone     []string // the jobs that it was waiting for, and that have been removed
}

// readRestored returns nil for a job that is not resumable.
func readRestored(rd storage.Reader, j *work.Job) *restoredJob {
	if !job.Resumable(rd, j) {
		return nil
	}
	r := &restoredJob{Job: j, version: job.Spec(rd, j.Id, j.Version), was: job.Interruption(rd, j)}
	r.schedule = j.Name == backupjob.Name && backupjob.Kept(rd) != nil
	if spec, err := jobspec.ParseKept(r.version.GetSpec(), r.version.GetSbatch()); err == nil {
		r.spec = spec
	}
	for _, d := range r.was.Awaits {
		if job.Awaited(rd, d) == nil {
			r.gone = append(r.gone, d.Name)
		}
	}
	return r
}

// Restored gives a page of the resumable jobs whose specs the caller may read. It can be empty although more follow.
func (s *Service) Restored(ctx context.Context, q *dcpb.JobsQuery) (*dcpb.JobsRestored, error) {
	t, p, err := s.admit("job.restored", q.Header)
	if err == nil {
		err = cmp.Or(s.cfg.Auth.Authorize(p, dc.VerbRead, tree),
			s.cfg.Auth.Authorize(p, dc.VerbRead, tree+"/.dc/restored"))
	}
	if err != nil {
		return nil, err
	}
	// No file's mode protects what the list tells of a spec, so the owner is always checked.
	mayRead := func(j *work.Job) bool {
		return (p.UID == j.Owner.GetUid() || privileged(p) && !via(p).Worker) &&
			s.cfg.Auth.Rules().Decide(p, dc.VerbRead, pathOf(j.Name, "spec"), false).Allow
	}
	reply := &dcpb.JobsRestored{}
	var found []*restoredJob
	err = t.replica.View(ctx, func(rd storage.Reader) error {
		jobs := s.cfg.listReadable(rd, p, q.Name, restoredPage)
		if len(jobs) == restoredPage {
			reply.Next = jobs[len(jobs)-1].Name
		}
		for _, j := range jobs {
			if r := readRestored(rd, j); r != nil && mayRead(j) {
				found = append(found, r)
			}
		}
		return nil
	})
	for i := 0; i < len(found) && err == nil; i++ {
		var row *work.Restored
		row, err = t.describeRestored(ctx, p, found[i])
		reply.Jobs = append(reply.Jobs, row)
	}
	return reply, err
}

func (t *term) describeRestored(ctx context.Context, p dc.Principal, j *restoredJob) (_ *work.Restored, err error) {
	row := &work.Restored{Id: j.Id, Name: j.Name, Type: j.Type(), Uid: j.Owner.GetUid()}
	for _, d := range j.was.Awaits {
		row.After = append(row.After, d.Name)
	}
	if j.spec != nil {
		row.Connect = j.spec.Connect
		if j.Kind.Endless() {
			row.Compose = strings.ToValidUTF8(j.spec.Env[composeVariable], "?")
		}
	}
	if row.Why = j.whySkipped(); row.Why != "" {
		row.State = work.Restored_SKIPPED
		return row, nil
	}
	if row.Why, err = t.whyRefused(ctx, p, j); row.Why == "" && !j.was.Paused {
		row.Why = t.whyEarly(j)
	}
	if row.Why != "" {
		row.State, row.Why = work.Restored_BLOCKED, strings.ToValidUTF8(row.Why, "?")
	}
	return row, err
}

// whySkipped says why a job is of no use in the new cluster, or "".
func (j *restoredJob) whySkipped() string {
	switch {
	case j.schedule:
		return "this cluster makes no backups until you run `dcctl backup schedule DEST` with a new destination"
	case j.version.GetDelegation().GetSshUser() != "":
		return "it was an SSH session or workspace, and the next login starts another"
	case j.spec != nil && j.spec.Docker.Attach:
		return "the command that was attached to it is gone; run that again"
	}
	return ""
}

// whyRefused says why a job would fail or do harm if it were resumed now, or "". The error is for a failed check.
func (t *term) whyRefused(ctx context.Context, p dc.Principal, j *restoredJob) (string, error) {
	switch {
	case j.spec == nil:
		return "this release cannot read its spec; submit it again", nil
	case j.Kind == work.Job_EACH:
		return fmt.Sprintf("it was to run once on each node of the old cluster; `dcctl job start %s` runs it on "+
			"the present ones", j.Name), nil
	case len(j.gone) > 0:
		return fmt.Sprintf("it was waiting for %s, which is gone; `dcctl job start %s` runs it without waiting",
			j.gone[0], j.Name), nil
	}
	rules, subject := t.cfg.Auth.Rules(), j.version.Delegation.OrOwner(j.Owner).Subject
	giveAway := fmt.Sprintf("; `dcctl job chown %s USER` gives it to another user", j.Name)
	if why := rules.Voids(submissionOf(j.Owner, j.version, j.spec)); why != "" {
		if j.Succeeded > 0 {
			giveAway += ", for whom all its tasks run again"
		}
		return why + giveAway, nil
	}
	if v := t.formerVolume(j); v != nil {
		return fmt.Sprintf("its local volume %s was on %s, a node of the old cluster, and no backup has it; "+
			"`dcctl volume rm %[1]s` lets the task start with an empty one", v.Label(p.UID), v.NodeName), nil
	}
	secrets := j.spec.NamedSecrets()
	if j.version.Pull != nil && j.spec.PullSecret != "" {
		secrets = append(secrets, j.spec.PullSecret)
	}
	if len(secrets) == 0 {
		return "", nil
	}
	err := t.cfg.CheckSecrets(ctx, subject, secrets)
	if !errors.Is(err, dc.NotFound) && !errors.Is(err, dc.Denied) && !errors.Is(err, dc.Corrupt) {
		return "", err
	}
	if j.spec.Env[composeVariable] != "" {
		return err.Error() + ", or run `dcctl compose up`", nil
	}
	return err.Error(), nil
}

// formerVolume returns the first local volume of a job that was on a node of the old cluster, or nil.
func (t *term) formerVolume(j *restoredJob) (first *work.LocalVolume) {
	if !j.spec.HasLocalVolume() {
		return nil
	}
	t.lock()
	defer t.mu.Unlock()
	for v := range t.broker.Cell.Locals() {
		mounted := slices.ContainsFunc(j.spec.Volumes, func(m jobspec.Volume) bool { return m.Local == v.Name })
		if mounted && v.Uid == j.Owner.GetUid() && v.JobName == j.Name && v.State < work.LocalVolume_REMOVED &&
			t.broker.Cell.Node(v.Node).Former && (first == nil || v.Id < first.Id) {
			first = v
		}
	}
	return first
}

// whyEarly says what the cluster still lacks for a job, or "". It keeps only dcctl from resuming the job, since its
// user may know that it reads no files, or that its nodes come by themselves.
func (t *term) whyEarly(j *restoredJob) string {
	anyway := fmt.Sprintf(" (`echo resume > /dc/jobs/%s/ctl` resumes it anyway)", j.Name)
	if t.cfg.Restoring() {
		return "the content of files is not restored yet; run `dcctl backup restore-blocks DEST`" + anyway
	}
	if rules := t.cfg.Auth.Rules(); rules != nil {
		subject := j.version.Delegation.OrOwner(j.Owner).Subject
		if d := rules.DecideUser(subject, dc.VerbExec, pathOf(j.Name, "spec")); !d.Allow {
			return fmt.Sprintf("its user may not submit it: %s; change that, or run `dcctl job chown %s USER`",
				d.Why, j.Name) + anyway
		}
	}
	t.lock()
	defer t.mu.Unlock()
	if why := t.broker.Cell.Unplaceable(j.Job, j.version); why != "" {
		return why + anyway
	}
	return ""
}

// controlRestored returns the command to propose for a line that p may write. It differs from c, or is refused, only
// for a job that a restore has stopped.
func (t *term) controlRestored(ctx context.Context, p dc.Principal, c *work.Control) (*work.Control, error) {
	const op = "job.control"
	shut := t.cfg.Formats.Check(dc.Format016)
	switch stops := c.Verb == work.Control_STOP || c.Verb == work.Control_KILL; {
	case c.Verb == work.Control_ABANDON:
		return nil, dc.Errorf(dc.Invalid, op, "", "abandon is no verb of a job")
	case c.Verb == work.Control_RESUME && shut != nil:
		return nil, dc.Wrap(shut, op, "")
	case c.Verb != work.Control_RESUME && (!stops || shut != nil), c.Task != nil:
		return c, nil
	}
	var j *restoredJob
	err := t.replica.Local(func(rd storage.Reader) error {
		j = readRestored(rd, job.ByID(rd, c.Job))
		return nil
	})
	switch {
	case err != nil || j == nil || p.UID != 0 && p.UID != j.Owner.GetUid(): // the state machine refuses a stranger
		return c, err
	case c.Verb != work.Control_RESUME:
		return &work.Control{Job: c.Job, Verb: work.Control_ABANDON}, nil
	}
	why := j.whySkipped()
	if why == "" {
		why, err = t.whyRefused(ctx, p, j)
	}
	if why != "" {
		return nil, dc.Errorf(dc.Invalid, op, j.Name, "%s", why)
	}
	return c, cmp.Or(err, t.admitMore(j.Owner.GetUid()))
}
