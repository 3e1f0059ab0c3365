package job

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
)

// Chown submits a job's latest spec again with the rights of another user (docs/design/auth.md#users-who-leave). The
// state machine judges the job's state, so that a repeated request gets its stored result.
func (s *Service) Chown(ctx context.Context, r *dcpb.JobsChownRequest) (*dcpb.JobsText, error) {
	const op = "job.chown"
	t, p, err := s.admit(op, r.Header)
	if err = cmp.Or(err, s.cfg.Formats.Check(dc.Format014)); err != nil {
		return nil, err
	}
	if !s.cfg.mayBeAnybody(p) || via(p).Narrowed {
		return nil, dc.Errorf(dc.Denied, op, "", "only root may give a job away: outside of tasks, on a full member, "+
			"and in mode enforce logged in as an administrator without --only")
	}
	var j *work.Job
	var latest *work.Version
	err = t.replica.View(ctx, func(rd storage.Reader) error {
		if j = job.ByID(rd, r.Job); j == nil {
			return dc.Errorf(dc.NotFound, op, "", "the job is gone")
		}
		latest = job.Spec(rd, j.Id, j.Version)
		return s.cfg.Auth.Authorize(p, dc.VerbWrite, pathOf(j.Name, "ctl"))
	})
	if err != nil {
		return nil, err
	}
	by, err := s.cfg.newOwner(ctx, p.Node, r.User, j)
	if err != nil {
		return nil, dc.Wrap(err, op, j.Name)
	}
	sub, err := s.resubmit(ctx, t, by, j, latest)
	if err != nil {
		return nil, dc.Errorf(dc.KindOf(err), op, j.Name, "%s cannot take the job: %w", r.User, err)
	}
	release, err := t.claimRoutes(ctx, j.Name, by.UID, sub.spec)
	if err != nil {
		return nil, err
	}
	defer release()
	if err := t.expectBackups(ctx, j.Name); err != nil {
		return nil, err
	}
	c := &command.JobsCommand{Op: &command.JobsCommand_Submit{Submit: sub.JobsSubmit}}
	_, err = t.do(ctx, rpc.RequestID(r.Header), c)
	return &dcpb.JobsText{}, err
}

// newOwner returns a user as if logged in on a node. An administrator takes a job of root as root.
func (c *Config) newOwner(ctx context.Context, node dc.NodeID, name string, j *work.Job) (by submitter, _ error) {
	// The rules are read before the user. Otherwise the job could keep a right that is withdrawn in between.
	if auth, ok := c.Auth.(interface{ Refresh(context.Context) error }); ok {
		if err := auth.Refresh(ctx); err != nil {
			return by, err
		}
	}
	rules := c.Auth.Rules()
	u, err := c.NewOwner(ctx, name)
	if err != nil {
		return by, err
	}
	const anyLogin = 1 // of no node
	v := &dc.Delegation{User: name, Subject: u.UID, Login: anyLogin}
	by.Principal = dc.Principal{UID: u.UID, GID: u.GID, Groups: slices.Concat(u.GIDs, u.GroupGIDs), Node: node, Via: v}
	if j.Owner.GetUid() == 0 && slices.Contains(u.Groups, policy.AdminGroup) {
		by.UID, by.GID, by.Groups, v.Admin = 0, j.Owner.GetGid(), j.Owner.GetGroups(), true
	}
	by.withdrawal = rules.LatestWithdrawal(u.UID)
	return by, nil
}

// resubmit makes a submission of a job's version for a new owner. What has confined that version still does.
func (s *Service) resubmit(
	ctx context.Context, t *term, by submitter, j *work.Job, was *work.Version,
) (*submission, error) {
	spec, err := jobspec.ParseKept(was.Spec, was.Sbatch)
	if err != nil {
		return nil, err
	}
	if err := t.admitOwner(ctx, by, j, spec); err != nil {
		return nil, err
	}
	v := proto.CloneOf(was)
	if by.UID != j.Owner.GetUid() && leaveImageClone(spec) {
		v.Spec = spec.YAML()
	}
	v.ByRoot = was.ByRoot && s.cfg.byRoot(by.Principal, spec)
	v.AnyLocal = was.AnyLocal && s.cfg.mayBeAnybody(by.Principal)
	v.Delegation = v.Delegation.OrOwner(j.Owner)
	v.Delegation.SshUser, v.Delegation.SshKey = "", ""
	v.Delegation.Subject, v.Delegation.Withdrawal = by.Via.Subject, by.withdrawal
	v.Delegation.Contained = v.Delegation.Contained || !spec.Host && s.cfg.Auth.Rules().Enforce()
	c := &command.JobsSubmit{
		Name: j.Name, Version: v, Shape: spec.Shape(), ChownJob: j.Id, ChownVersion: j.Version,
		Owner: &work.Owner{Uid: by.UID, Gid: by.GID, Groups: by.Groups},
	}
	c.Shape.Ids = spec.SlurmIDs()
	digestRights(c, spec)
	s.cfg.classify(c, spec)
	if err := cmp.Or(t.digestSubject(c), s.cfg.checkWithdrawn(submissionOf(c.Owner, v, spec))); err != nil {
		return nil, err
	}
	sub := &submission{JobsSubmit: c, term: t, who: by.Principal, spec: spec}
	if by.UID == j.Owner.GetUid() {
		return sub, nil
	}
	// The new owner's store needs the same digests, whatever the tags are now.
	spec.Image = cmp.Or(was.Image, spec.Image)
	for i, pinned := range was.ProgramImages {
		own := spec.Programs[i].Own
		own.Image = cmp.Or(pinned, own.Image)
	}
	v.Image, v.ProgramImages, v.Pull = "", nil, nil
	return sub, s.pinImages(dc.WithPrincipal(ctx, here(by.Principal)), sub, by)
}

// leaveImageClone gives a job of Compose its images' own paths in place of clones, which only its owner may read.
func leaveImageClone(spec *jobspec.Spec) (changed bool) {
	const variable = "DC_COMPOSE_IMAGE"
	for _, part := range spec.Parts() {
		digest, original, _ := strings.Cut(part.Env[variable], " ")
		if strings.HasPrefix(original, jobspec.DataPath) && strings.Contains(part.Image, "/images/"+digest) {
			part.Image, changed = original, true
		}
	}
	return changed
}

// admitOwner refuses a user who could not submit a job's spec, or with whom the job would lose its data.
func (t *term) admitOwner(ctx context.Context, by submitter, j *work.Job, spec *jobspec.Spec) error {
	for _, verb := range []dc.Verb{dc.VerbWrite, dc.VerbExec} {
		if d := t.cfg.Auth.Rules().Decide(by.Principal, verb, pathOf(j.Name, "spec"), false); !d.Allow {
			return dc.Errorf(dc.Denied, "", "", "%s", d.Why)
		}
	}
	if err := t.cfg.checkSpec(ctx, by, j.Name, spec); err != nil || by.UID == j.Owner.GetUid() {
		return err
	}
	if spec.HasLocalVolume() {
		return dc.Errorf(dc.Unsupported, "", "", "its local volumes belong to uid %d, and it would get empty ones",
			j.Owner.GetUid())
	}
	if t.cfg.Registry != nil && spec.Kind.Endless() {
		if err := t.cfg.Registry.Taken(j.Name, by.UID); err != nil {
			return err
		}
	}
	return cmp.Or(t.admitMemoryLimit(ctx, by.UID, spec), t.admitMore(by.UID))
}
