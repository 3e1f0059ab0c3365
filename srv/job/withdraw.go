package job

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"maps"
	"slices"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/sshwire"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
)

// This file makes live jobs follow the rights of their users (docs/design/auth.md#jobs-and-withdrawn-rights).

func submissionOf(owner *work.Owner, v *work.Version, spec *jobspec.Spec) policy.Submission {
	d := v.Delegation.OrOwner(owner)
	return policy.Submission{
		Subject: d.Subject, Serial: d.Withdrawal, Contained: d.Contained,
		Host: spec.Host, OtherUser: namesOtherUser(v.ByRoot, spec),
		UID: owner.GetUid(), GIDs: append([]uint32{owner.GetGid()}, owner.GetGroups()...),
	}
}

// followRules has the jobs judged again whenever the rules may have changed.
func (t *term) followRules(ctx context.Context) {
	auth, ok := t.cfg.Auth.(interface{ Changed() <-chan struct{} })
	for ok && ctx.Err() == nil {
		changed := auth.Changed()
		chans.Wake(t.changed)
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// judgeLocked holds back the jobs whose users may not start any now. It returns a plan that kills those whose rights
// have been withdrawn and frees the capacity of old gateways, or nil if there is nothing to do.
func (t *term) judgeLocked() *work.Plan {
	open := t.cfg.Formats.Check(dc.Format015) == nil
	if rules := t.cfg.Auth.Rules(); rules != t.judgedBy || open != t.unreserves {
		t.judgedBy, t.unreserves = rules, open
		for j := range t.broker.Cell.Jobs() {
			t.unjudged[j.Id] = struct{}{}
		}
	}
	var steps []*work.Decision
	for id := range t.unjudged {
		if j := t.broker.Cell.Job(id); j != nil {
			t.broker.Hold(j, whyHeld(t.judgedBy, j))
			d := t.enforce(t.judgedBy, j)
			if d == nil && t.unreserves {
				d = unreserve(j)
			}
			if d != nil {
				if len(steps) < dc.MaxPlanSteps {
					steps = append(steps, d)
				}
				continue
			}
		}
		delete(t.unjudged, id)
	}
	if steps == nil {
		return nil
	}
	return &work.Plan{Decisions: steps}
}

// whyHeld says why a job may start no task, or "". A version that is only being replaced does not count, so that a job
// can be taken over from a user who is disabled.
func whyHeld(rules *policy.Rules, j *scheduler.Job) string {
	if rules == nil {
		return ""
	}
	starting := []uint32{j.Version, j.Effective}
	if j.Update == work.Job_CANARY || j.Update == work.Job_HALTED {
		starting = append(starting, j.Stable)
	}
	for _, number := range starting {
		subject := j.Versions[number].Record.Delegation.OrOwner(j.Owner).Subject
		if d := rules.DecideUser(subject, dc.VerbExec, pathOf(j.Name, "spec")); !d.Allow {
			return d.Why
		}
	}
	return ""
}

// enforce returns the next step that takes withdrawn rights from a job, or nil. If only a version that is being
// replaced has them, the job loses that version and goes on.
func (t *term) enforce(rules *policy.Rules, j *scheduler.Job) *work.Decision {
	if rules == nil || j.Kill {
		return nil
	}
	for _, number := range slices.Backward(slices.Sorted(maps.Keys(j.Versions))) {
		v := j.Versions[number]
		survives := func(task *work.Task) bool { return task.Active() && task.Version == number && !task.Kill }
		switch why := cmp.Or(rules.Voids(submissionOf(j.Owner, v.Record, v.Spec)), whyLockedOut(rules, v)); {
		case why == "":
		case number == j.Version || number == j.Effective || t.cfg.Formats.Check(dc.Format014) != nil:
			return &work.Decision{Job: j.Id, What: work.Decision_KILL, Reason: why}
		case number == j.Stable || slices.ContainsFunc(j.Tasks, survives):
			return &work.Decision{Job: j.Id, Seen: j.Version, What: work.Decision_RETIRE, Count: number, Reason: why}
		}
	}
	return nil
}

// whyLockedOut says why the user of a workspace may not log in any more, or "". Other sessions end with their
// connections, which the gateways close.
func whyLockedOut(rules *policy.Rules, v *scheduler.Version) string {
	if !isWorkspace(v.Record, v.Spec) {
		return ""
	}
	if d := rules.DecideUser(v.Record.Delegation.Subject, dc.VerbExec, "svc/"+sshwire.GatewayJob); !d.Allow {
		return "its user may no longer log in: " + d.Why
	}
	return ""
}

// digestSubject makes the same spec from another administrator an update that replaces the tasks. Otherwise they would
// keep the rights of the first one, and be killed when those are withdrawn. Only root's jobs have several subjects.
func (t *term) digestSubject(c *command.JobsSubmit) error {
	if c.Owner.Uid != 0 || t.cfg.Formats.Check(dc.Format013) != nil {
		return nil
	}
	subject := c.Version.Delegation.GetSubject()
	return t.replica.Local(func(rd storage.Reader) error {
		plain := subject == 0
		if j := job.ByName(rd, c.Name); j != nil && !j.Ended() { // its digest may be from 0.12, without the subject
			plain = job.Spec(rd, j.Id, j.Effective).GetDelegation().GetSubject() == subject &&
				bytes.Equal(job.Digest(rd, j), c.Shape.Digest)
		}
		if !plain {
			c.Shape.Digest = binary.BigEndian.AppendUint32(c.Shape.Digest, subject)
		}
		return nil
	})
}

// refreshRules makes this node's rules at least as new as the login that gives p its rights. With older ones, a job
// would be killed for the withdrawal of a right that its user has got back.
func (c *Config) refreshRules(ctx context.Context, p dc.Principal) error {
	auth, ok := c.Auth.(interface{ Refresh(context.Context) error })
	v := via(p)
	needsLogin := c.Auth.Rules().Enforce() || v.Worker || v.Unchecked || v.Admin
	if !ok || p.Job != "" || v.Login == 0 || !needsLogin || c.Formats.Check(dc.Format013) != nil {
		return nil
	}
	if err := auth.Refresh(ctx); err != nil {
		return dc.Errorf(dc.Unavailable, "", "", "cannot confirm the rights of %s with the meta group: %v", v.User, err)
	}
	return nil
}

// withdrawalSeen gives the serial of the latest withdrawal that the rights of a submitter take into account.
func (c *Config) withdrawalSeen(ctx context.Context, rules *policy.Rules, by submitter) (uint64, error) {
	latest, v := rules.LatestWithdrawal(policy.Subject(by.Principal)), via(by.Principal)
	switch {
	case by.Job != "":
		return by.withdrawal, nil
	case latest == 0 || v.Login == 0 || c.Logins == nil || by.AtSSHGateway(): // for the last, see Service.read
		return latest, nil
	}
	// The caller's node may not have heard of it yet, or the caller has opened the file before it.
	logins, err := c.Logins(ctx, by.Node)
	if err != nil {
		return 0, err
	}
	fromRecord := rules.Enforce() || v.Worker || v.Unchecked
	current := func(now dc.Principal) bool {
		return now.Via.Login == v.Login && now.Via.Subject == v.Subject && now.UID == by.UID &&
			(now.Via.Admin || !v.Admin) && (!fromRecord || now.GID == by.GID && slices.Equal(now.Groups, by.Groups))
	}
	if !slices.ContainsFunc(logins, current) {
		return 0, dc.Errorf(dc.Denied, "", "", "the login of %s has ended or changed; submit the job again", v.User)
	}
	return latest, nil
}

// checkWithdrawn refuses to run a spec with rights that its user has lost.
func (c *Config) checkWithdrawn(s policy.Submission) error {
	if why := c.Auth.Rules().Voids(s); why != "" {
		return dc.Errorf(dc.Denied, "", "", "%s; submit the job again with the rights that remain", why)
	}
	return nil
}
