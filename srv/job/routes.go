package job

import (
	"context"
	"slices"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// addRoutes adds the routes of a version to a service. With first >= 0 they lead to the task whose endpoints begin
// there.
func addRoutes(s *dcpb.SvcService, v *scheduler.Version, first int) {
	for _, r := range v.Ingress {
		at := slices.IndexFunc(s.Routes, func(old *dcpb.SvcRoute) bool {
			return old.Host == r.Host && old.Path == r.Path
		})
		if at < 0 {
			at, s.Routes = len(s.Routes), append(s.Routes, &dcpb.SvcRoute{
				Host: r.Host, Path: r.Path, Secret: r.Secret, Subject: placed(v).Delegation.GetSubject(),
			})
		}
		if endpoint := first + v.Port(r.Port); first >= 0 && endpoint < len(s.Endpoints) {
			s.Routes[at].Endpoints = append(s.Routes[at].Endpoints, uint32(endpoint))
		}
	}
}

// claimRoutes refuses a spec, for the job of that name, with a host name of another user or with a route of another
// job. No other spec with routes passes until release is called, which must be after the proposal.
func (t *term) claimRoutes(ctx context.Context, name string, uid uint32, spec *jobspec.Spec) (release func(), _ error) {
	if spec == nil || len(spec.Ingress) == 0 {
		return func() {}, nil
	}
	select {
	case t.claiming <- struct{}{}:
	case <-ctx.Done():
		return nil, dc.Errorf(dc.Unavailable, "job.submit", name, "%w", ctx.Err())
	}
	if err := t.checkRoutes(name, uid, spec); err != nil {
		<-t.claiming
		return nil, err
	}
	return func() { <-t.claiming }, nil
}

func (t *term) checkRoutes(name string, uid uint32, spec *jobspec.Spec) error {
	if len(spec.Ingress) == 0 {
		return nil
	}
	t.lock()
	defer t.mu.Unlock()
	if own := t.broker.Cell.Job(t.catalog.live[name]); own != nil && uid == 0 { // root updates it for its owner
		uid = own.Owner.GetUid()
	}
	for other, id := range t.catalog.live {
		j := t.broker.Cell.Job(id)
		if j == nil || other == name {
			continue
		}
		for number, v := range j.Versions { // tasks may still have an earlier one, and a rollback may return to it
			if err := routeConflict(spec, uid, v, number == j.Version); err != nil {
				return dc.Wrap(err, "job.submit", name)
			}
		}
	}
	return nil
}

func routeConflict(spec *jobspec.Spec, uid uint32, other *scheduler.Version, latest bool) error {
	for _, theirs := range other.Ingress {
		for _, ours := range spec.Ingress {
			switch owner := other.Job.Owner.GetUid(); {
			case ours.Host != theirs.Host:
			case owner != uid:
				return dc.Errorf(dc.Denied, "", "", "ingress: the host %s belongs to user %d, whose service has "+
					"a route for it; choose another", ours.Host, owner)
			case latest && ours.Path == theirs.Path:
				return dc.Errorf(dc.Exists, "", "", "ingress: job %s has the route %s%s; remove it there first",
					other.Job.Name, ours.Host, ours.Path)
			}
		}
	}
	return nil
}
