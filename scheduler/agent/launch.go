package agent

import (
	"context"
	"errors"
	"fmt"

	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// launch gives a task its identity and its secrets, and starts it. The ctx of Runner.Start has the principal that is to
// read the task's image.
func (a *Agent) launch(ctx context.Context, as *work.Assignment, t *driver.Task) (_ Process, err error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	enforce := a.cfg.Enforce != nil && a.cfg.Enforce()
	t.Contained = !t.Spec.Host && (enforce || a.cfg.Worker || as.Delegation.GetContained())
	if a.cfg.Worker && t.Spec.ChangesUser(t.Owner, t.ByRoot) {
		return nil, fmt.Errorf("user: on a worker a task runs as its owner, not as %s", t.Spec.User)
	}
	if a.cfg.Worker && t.Spec.ProgramsChangeUser(t.Owner, t.ByRoot) {
		return nil, errors.New("user: on a worker the programs of a task run as its owner")
	}
	t.ByRoot = t.ByRoot && !a.cfg.Worker // a worker may speak only for the owner, not for an image's User

	job := &work.Placed{Job: as.Job, Name: as.Name, Version: as.Version, Owner: as.Owner, Delegation: as.Delegation}
	t.Via = job.Principal().Via // without the mounts, to which the task's own tree confines it
	t.Via.Believed = !t.Contained && !a.cfg.Worker

	if t.Secrets, err = a.secrets(ctx, as, t.Spec.Secrets); err != nil {
		return nil, err
	}
	if as.Delegation.GetNarrowed() { // the image may be a symbolic link to what its submitter could not read
		job.Mounts = t.Spec.ReachFor(as.Owner.GetUid())
	}
	return a.cfg.Runner.Start(dc.WithPrincipal(ctx, job.Principal()), t)
}

func (a *Agent) secrets(ctx context.Context, as *work.Assignment, names []string) (map[string][]byte, error) {
	if len(names) == 0 {
		return nil, nil
	}
	if a.cfg.Secrets == nil {
		return nil, dc.Errorf(dc.Unsupported, "", "", "this node cannot fetch secrets")
	}
	values, err := a.cfg.Secrets(ctx, as.Job, as.Version)
	if err != nil {
		return nil, fmt.Errorf("its secrets: %w", err)
	}
	for _, name := range names {
		if values[name] == nil { // a leader's map does not have the other leader's node yet
			return nil, dc.Errorf(dc.Unavailable, "", "", "the secret %s was not delivered", name)
		}
	}
	return values, nil
}
