package job

import (
	"cmp"
	"fmt"
	"path"
	"slices"

	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
)

// A Describer tells what was started for an attempt, or returns nil; *driver.Driver is one.
type Describer interface {
	TaskOf(a *work.Attempt) *driver.Task
}

// admitFile checks the policy for a file in the directory of an attempt's task, and returns the task.
func (s *Attempts) admitFile(p dc.Principal, a *work.Attempt, verb dc.Verb, file string) (*driver.Task, error) {
	var t *driver.Task
	if d, ok := s.Kept.(Describer); ok && a != nil {
		t = d.TaskOf(a)
	}
	if t == nil {
		return nil, dc.Errorf(dc.NotFound, "task", "", "this node has no record of that attempt")
	}
	return t, s.Auth.Authorize(p, verb, pathOf(t.Job, "tasks", fmt.Sprint(a.Task), file))
}

func (s *Attempts) admitLook(p dc.Principal, l *work.Look) error {
	if s.Auth == nil || !p.NeedsModes() && s.Auth.Rules().Free(p, tree) {
		return nil
	}
	file := work.Word(l.GetAt())
	if l.GetAt() == work.Look_FILE || l.GetAt() == work.Look_DIR {
		file = "files" + path.Clean("/"+l.Path)
	}
	t, err := s.admitFile(p, l.GetAttempt(), dc.VerbRead, file)
	if err != nil || l.At == work.Look_USAGE {
		return err
	}
	return checkOwner(p, t.Job, ownerOf(t))
}

// ownerOf is the owner of a task's job. The task's own may be the User of its image.
func ownerOf(t *driver.Task) *work.Owner {
	if t.ByRoot {
		return &work.Owner{}
	}
	return t.Owner
}

// admitExec refuses a command that would have more than its caller.
func (s *Attempts) admitExec(p dc.Principal, a *work.Attempt) error {
	if s.Auth == nil {
		return nil
	}
	t, err := s.admitFile(p, a, dc.VerbExec, "exec")
	if err != nil {
		return err
	}
	if t.Spec == nil {
		return dc.Errorf(dc.Invalid, "exec", t.Job, "the task is not running")
	}
	if err := cmp.Or(checkOwner(p, t.Job, ownerOf(t)), s.checkWidening(p, t)); err != nil {
		return dc.Wrap(err, "exec", t.Job)
	}
	return nil
}

func (s *Attempts) checkWidening(p dc.Principal, t *driver.Task) error {
	rules, v := s.Auth.Rules(), via(p)
	target := dc.Principal{UID: t.Owner.GetUid(), Job: t.Job, Via: t.Via}
	switch {
	case confined(p) && !t.Contained:
		return dc.Errorf(dc.Denied, "", "", "the task is not contained, so no worker or contained task may enter it")
	case t.Spec.Host && rules.Enforce():
		if err := s.Auth.Authorize(p, dc.VerbAdmin, tree); err != nil {
			return err
		}
	case p.Job != "" && v.JobID == t.Attempt.Job && v.Version == via(target).Version:
		return nil // a task of the same spec
	case target.Key() != "" && target.Key().Fingerprint() != p.Key().Fingerprint() && !privileged(p):
		return dc.Errorf(dc.Denied, "", "", "the task acts under the key %s, so no other may enter it", target.Key())
	case target.InSSHSession() && p.Job != "" && !p.InSSHSession():
		return dc.Errorf(dc.Denied, "", "", "the task is an SSH session, so no other job may enter it")
	case t.IsWorkspace() && p.Job != "": // the caller may be a login with a restricted key
		return dc.Errorf(dc.Denied, "", "", "the task is a workspace, so no other job or login by SSH may enter it")
	}
	if namesOtherUser(t.ByRoot, t.Spec) && (p.Job != "" || v.Worker) {
		return dc.Errorf(dc.Denied, "", "", "the task runs as the user %s, which its caller may not",
			cmp.Or(t.Spec.User, "of one of its programs"))
	}
	for _, name := range lineage(p) {
		if rules.NamesJob(name) && !slices.Contains(lineage(target), name) {
			return dc.Errorf(dc.Denied, "", "", "the policy's rules for job:%s do not hold in that task", name)
		}
	}
	if p.Job != "" && policy.Subject(p) != policy.Subject(target) && (confined(p) || !rules.Free(p, "")) {
		return dc.Errorf(dc.Denied, "", "", "the task runs for another user, %d", policy.Subject(target))
	}
	if err := checkMounts(p, t.Spec); err != nil {
		return dc.Errorf(dc.Denied, "", "", "the task has more than its caller: %w", err)
	}
	for _, part := range t.Spec.Parts() {
		if !v.Narrowed || part.Image == "" {
			continue
		}
		paths := part.ImagePathsFor(t.Owner.GetUid())
		if err := s.Auth.Authorize(p, dc.VerbRead, paths[min(1, len(paths)-1)]); err != nil {
			return err
		}
	}
	if p.Job != "" && !p.InSSHSession() && len(t.Spec.Secrets) > 0 { // this node does not know the caller's
		return dc.Errorf(dc.Denied, "", "", "the task has secrets, so no other job may enter it")
	}
	if len(t.Spec.Secrets) > 0 && policy.Subject(p) != policy.Subject(target) {
		if err := s.Auth.Authorize(p, dc.VerbAdmin, policy.SecretPath("")); err != nil {
			return dc.Errorf(dc.KindOf(err), "", "", "the task has secrets of user %d: %w", policy.Subject(target), err)
		}
	}
	return checkSecrets(s.Auth, submitter{Principal: p}, t.Spec.Secrets)
}
