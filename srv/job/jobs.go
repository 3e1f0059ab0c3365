package job

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/ownname"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
)

// A submission is a spec that has been read.
type submission struct {
	*command.JobsSubmit
	term     *term
	who      dc.Principal
	spec     *jobspec.Spec
	warnings []string
}

func (s *Service) read(ctx context.Context, r *dcpb.JobsSubmitRequest) (*submission, error) {
	const op = "job.submit"
	t, p, err := s.admit(op, r.Header)
	if err != nil {
		return nil, err
	}
	shut := s.cfg.Formats.Check(dc.Format012)
	var trees []string
	if s.cfg.Trees != nil {
		trees = s.cfg.Trees()
	}
	accepted, err := jobspec.ReadWithTrees(r.Spec, func() error { return shut }, trees)
	if err == nil {
		err = accepted.CheckFormat013(s.cfg.Formats.Gate(dc.Format013))
	}
	if err == nil {
		err = accepted.CheckFormat014(s.cfg.Formats.Gate(dc.Format014))
	}
	if err == nil {
		err = accepted.CheckFormat015(s.cfg.Formats.Gate(dc.Format015))
	}
	if err == nil {
		err = accepted.CheckFormat016(s.cfg.Formats.Gate(dc.Format016))
	}
	if err == nil {
		err = t.countAllGPUs(ctx, accepted)
	}
	if err != nil {
		return nil, err
	}
	spec := accepted.Spec
	if r.Name != "" && spec.Name != "" && spec.Name != r.Name && !accepted.SharedName &&
		ownname.Of(spec.Name, p.UID) != r.Name {
		return nil, dc.Errorf(dc.Invalid, op, r.Name, "the spec names another job, %s; write it to /dc/jobs/new", spec.Name)
	}
	if r.Name != "" && spec.FromSbatch() {
		return nil, dc.Errorf(dc.Invalid, op, r.Name, "a spec of sbatch always makes a new job; write it to /dc/jobs/new")
	}
	name, shape, err := t.nameAndShape(ctx, p, r.Name, accepted)
	if err != nil {
		return nil, err
	}
	if r.Name == "" && name != spec.Name {
		accepted.Warnings = append(accepted.Warnings, fmt.Sprintf(
			"this job is named %s, because another user had a job %s first", name, spec.Name))
	}
	by, delegation, err := t.admitSubmission(ctx, p, name, spec)
	if err != nil {
		return nil, dc.Wrap(err, op, name)
	}
	if p.AtSSHGateway() { // a right that was withdrawn after the login was checked then ends the job
		delegation.Withdrawal = r.SshWithdrawal
	}
	if err := s.findImages(dc.WithPrincipal(ctx, here(p)), spec, shut); err != nil {
		return nil, dc.Wrap(err, op, spec.Name)
	}
	if s.cfg.Registry != nil && spec.Kind.Endless() {
		if err := s.cfg.Registry.Taken(name, p.UID); err != nil {
			return nil, dc.Wrap(err, op, spec.Name)
		}
	}
	accepted.Warnings = slices.Concat(accepted.Warnings, t.warnOfHome(ctx, p, name, spec, delegation))
	c := &command.JobsSubmit{
		Name: name, Version: &work.Version{Spec: accepted.Text}, Shape: shape,
		Owner: &work.Owner{Uid: p.UID, Gid: p.GID, Groups: p.Groups},
	}
	if shut == nil {
		c.SharedName = accepted.SharedName && r.Name == ""
		c.Version.Sbatch, c.Version.Warnings = accepted.Sbatch, accepted.Warnings
		c.Version.ByRoot = s.cfg.byRoot(by.Principal, spec)
		c.Version.AnyLocal = (spec.HasLocalVolume() || len(spec.Publish) > 0) && s.cfg.mayBeAnybody(by.Principal)
		c.Version.Delegation = delegation
	}
	if s.cfg.Formats.Check(dc.Format013) == nil {
		c.Shape.Ids = spec.SlurmIDs()
	}
	if err := cmp.Or(t.admitName(ctx, p, c), t.admitMemoryLimit(ctx, p.UID, spec)); err != nil {
		return nil, err
	}
	if err := t.checkRoutes(name, p.UID, spec); err != nil {
		return nil, err
	}
	if err := t.dropGoneDependencies(c); err != nil {
		return nil, err
	}
	digestRights(c, spec)
	s.cfg.classify(c, spec)
	if err := t.digestSubject(c); err != nil {
		return nil, err
	}
	sub := &submission{JobsSubmit: c, term: t, who: p, spec: spec, warnings: accepted.Warnings}
	if err := s.pinImages(dc.WithPrincipal(ctx, here(p)), sub, by); err != nil {
		return nil, dc.Wrap(err, op, spec.Name)
	}
	if p.AtSSHGateway() { // a user with too many jobs must be able to log in and stop some
		return sub, nil
	}
	return sub, cmp.Or(t.admitMore(p.UID), t.admitService(p.UID, name, spec))
}

// admitName keeps a confined caller with uid 0 from replacing another user's ended job. The state machine sees only the
// uid, and allows that to root.
func (t *term) admitName(ctx context.Context, p dc.Principal, c *command.JobsSubmit) error {
	if p.UID != 0 || !confined(p) || c.Name == "" || c.SharedName {
		return nil
	}
	return t.replica.View(ctx, func(rd storage.Reader) error {
		if j := job.ByName(rd, c.Name); j != nil && j.Owner.GetUid() != 0 {
			return dc.Errorf(dc.Denied, "job.submit", c.Name, "the name is taken by a job of user %d", j.Owner.GetUid())
		}
		return nil
	})
}

// here is p as this node speaks for it.
func here(p dc.Principal) dc.Principal {
	p.Node, p.PID = 0, 0
	return p
}

// admitMore refuses a user who has so much work queued that looking at it would hold up all others.
func (t *term) admitMore(uid uint32) error {
	t.lock()
	defer t.mu.Unlock()
	if jobs, tasks := t.broker.Cell.Backlog(uid); jobs >= dc.MaxUserJobs || tasks >= dc.MaxUserTasks {
		return dc.Errorf(dc.NoSpace, "job", "", "user %d has %d live jobs of %d tasks; the limits are %d (MaxUserJobs) and %d (MaxUserTasks): wait, or stop some",
			uid, jobs, tasks, dc.MaxUserJobs, dc.MaxUserTasks)
	}
	return nil
}

// Submit takes a spec and gives the job's name.
func (s *Service) Submit(ctx context.Context, r *dcpb.JobsSubmitRequest) (*dcpb.JobsText, error) {
	defer s.beginSubmit(rpc.Principal(r.Header).UID)()
	sub, err := s.read(ctx, r)
	if err != nil {
		return nil, err
	}
	releaseDependencies, err := sub.term.purgeGuard.hold(ctx, sub.Shape.After)
	if err != nil {
		return nil, err
	}
	defer releaseDependencies()
	sub.Version.Near = s.cfg.locate(ctx, sub.who, sub.spec)
	release, err := sub.term.claimRoutes(ctx, sub.Name, sub.who.UID, sub.spec)
	if err != nil {
		return nil, err
	}
	defer release()
	if err := sub.term.expectBackups(ctx, sub.Name); err != nil {
		return nil, err
	}
	releaseSources := sub.term.prepareRelease(sub.term.liveJob(sub.Name))
	res, err := sub.term.do(ctx, rpc.RequestID(r.Header), &command.JobsCommand{Op: &command.JobsCommand_Submit{Submit: sub.JobsSubmit}})
	if err == nil {
		releaseSources(ctx)
	}
	s.cfg.auditShared(sub.who, "submit", pathOf(cmp.Or(res.GetName(), sub.Name)), err)
	if sub.spec.Host {
		s.cfg.auditHost(sub.who, cmp.Or(res.GetName(), sub.Name), err)
	}
	return &dcpb.JobsText{Text: res.GetName()}, err
}

// Check refuses what Submit would.
func (s *Service) Check(ctx context.Context, r *dcpb.JobsSubmitRequest) (*dcpb.JobsText, error) {
	sub, err := s.read(ctx, r)
	if err != nil {
		return nil, err
	}
	return &dcpb.JobsText{}, sub.term.replica.View(ctx, func(rd storage.Reader) error { return job.Admit(rd, sub.JobsSubmit) })
}

// Plan says where a spec would be placed now.
func (s *Service) Plan(ctx context.Context, r *dcpb.JobsSubmitRequest) (*dcpb.JobsText, error) {
	sub, err := s.read(ctx, r)
	if err != nil {
		return nil, err
	}
	var lines []string
	var runsAlready bool // so its tasks have their ports, whatever the nodes say now
	t := sub.term
	err = t.replica.View(ctx, func(rd storage.Reader) error {
		if j := job.ByName(rd, sub.Name); j != nil && !j.Ended() && !sub.SharedName {
			lines = append(lines, "this would update "+j.Name+
				"; the plan shows where its tasks would go in addition to those that run")
			runsAlready = j.Ready > 0 && bytes.Equal(job.Digest(rd, j), sub.Shape.Digest)
		}
		return job.Admit(rd, sub.JobsSubmit)
	})
	if err != nil {
		return nil, err
	}
	sub.Version.Near = s.cfg.locate(ctx, sub.who, sub.spec)
	t.lock()
	defer t.mu.Unlock()
	t.noteRemovedLocked()
	lines = append(lines, scheduler.Rehearse(t.broker.Cell, sub.Owner, sub.Version, t.replica.Clock())...)
	for pull := sub.Version.Pull; pull != nil; pull = pull.Next {
		lines = append(lines, "this would first pull "+pull.Image)
	}
	if !runsAlready {
		sub.warnings = slices.Concat(sub.warnings, t.warnOfLowPortsLocked(sub))
	}
	for _, w := range sub.warnings {
		lines = append(lines, "warning: "+w)
	}
	return text(lines), nil
}

func text(lines []string) *dcpb.JobsText {
	return &dcpb.JobsText{Text: strings.ToValidUTF8(strings.Join(append(lines, ""), "\n"), "?")}
}

// Control does a verb.
func (s *Service) Control(ctx context.Context, r *dcpb.JobsControlRequest) (*dcpb.JobsText, error) {
	t, p, err := s.admit("job.control", r.Header)
	if err != nil {
		return nil, err
	}
	switch r.Control.GetVerb() {
	case work.Control_STOP, work.Control_KILL, work.Control_FORGET:
		ctx = replica.Freeing(ctx)
	case work.Control_START, work.Control_RESTART, work.Control_SCALE, work.Control_ROLLBACK:
		if err := t.admitMore(p.UID); err != nil {
			return nil, err
		}
	}
	if err := cmp.Or(s.cfg.checkFreeze(r.Control.GetFreeze()), s.cfg.checkPin(r.Control)); err != nil {
		return nil, err
	}
	control, refusal, err := t.resolveRollback(r.Control)
	if err != nil {
		return nil, err
	}
	j, spec, err := t.admitControl(ctx, p, control)
	if err = cmp.Or(err, refusal); err == nil { // only who may control the job learns about its versions
		control, err = t.controlRestored(ctx, p, control)
	}
	if err == nil {
		err = s.cfg.prepareBreakpoints(ctx, p, r.Control)
	}
	if err == nil && r.Control.Verb == work.Control_FORGET {
		err = t.expectBackups(ctx, t.nameOf(r.Control.Job))
	} else if err == nil {
		_, err = t.recordBackupAlerts(ctx, t.nameOf(r.Control.Job))
	}
	if err != nil {
		return nil, err
	}
	release, err := t.claimRoutes(ctx, j.GetName(), j.GetOwner().GetUid(), spec)
	if err != nil {
		return nil, err
	}
	defer release()
	releaseSources := func(context.Context) {}
	switch control.Verb {
	case work.Control_STOP, work.Control_KILL, work.Control_SCALE, work.Control_ROLLBACK:
		releaseSources = t.prepareRelease(control.Job)
	}
	file := controlFile(control, t.nameOf(control.Job)) // the command may remove the job
	_, err = t.do(ctx, rpc.RequestID(r.Header), &command.JobsCommand{Uid: p.UID, Op: &command.JobsCommand_Control{Control: control}})
	if err == nil {
		releaseSources(ctx)
	}
	s.cfg.auditShared(p, work.Word(r.Control.Verb), file, err)
	if spec != nil && spec.Host {
		s.cfg.auditHost(p, j.Name, err)
	}
	return &dcpb.JobsText{}, err
}

// Configure changes the settings that are named, and gives all.
func (s *Service) Configure(ctx context.Context, r *dcpb.JobsConfigureRequest) (settings *work.Settings, err error) {
	t, p, err := s.admit("job.configure", r.Header)
	if err == nil {
		err = s.cfg.admitConfigure(p, r.Change != nil)
	}
	if err == nil && r.Change.GetBackupAlerts() != nil {
		err = dc.Errorf(dc.Invalid, "job.configure", "", "only a backup ends the alerts of backups")
	}
	if err == nil && r.Change != nil && cmp.Or(r.Change.ExpectsBackups, r.Change.Home, r.Change.WorkersOnly) != nil {
		err = s.cfg.Formats.Check(dc.Format015)
	}
	if err == nil && r.Change != nil {
		_, err = t.do(ctx, rpc.RequestID(r.Header), &command.JobsCommand{Op: &command.JobsCommand_Configure{Configure: r.Change}})
	}
	if err == nil {
		err = t.replica.View(ctx, func(rd storage.Reader) error { settings = job.Settings(rd); return nil })
	}
	return settings, err
}
