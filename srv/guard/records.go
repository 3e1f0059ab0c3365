package guard

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// A Source reads the replicated state. Its answers must be linearizable.
type Source interface {
	Logins(ctx context.Context, nodes []uint64) ([]*dcpb.AuthLogin, error)
	Placed(ctx context.Context, nodes []uint64) ([]*work.Placed, error)
}

// Records is a cache of the logins and jobs of other nodes. It asks only about nodes that call, and answers only while
// Run runs.
type Records struct {
	logins *lookup[*dcpb.AuthLogin]
	jobs   *lookup[*work.Placed]
	now    func() time.Time
}

var _ Standing = (*Records)(nil)

// NewRecords makes an empty cache. now is the cluster's time, by which logins expire.
func NewRecords(s Source, now func() time.Time) *Records {
	return &Records{
		logins: newLookup(s.Logins, func(l *dcpb.AuthLogin) uint64 { return l.GetPrincipal().GetNode() }),
		jobs:   newLookup(s.Placed, (*work.Placed).GetNode),
		now:    now,
	}
}

// Run fetches what is asked for until ctx ends. ctx must have the daemon's principal.
func (r *Records) Run(ctx context.Context) {
	var loops sync.WaitGroup
	loops.Go(func() { r.logins.run(ctx) })
	r.jobs.run(ctx)
	loops.Wait()
}

// Verify implements Standing. Only the process and its command are taken from the claim. The result has Via.Worker.
func (r *Records) Verify(ctx context.Context, node dc.NodeID, claimed dc.Principal) (who dc.Principal, err error) {
	switch via := claimed.Via; {
	case via != nil && via.JobID != 0:
		who, err = r.job(ctx, node, via)
	case via != nil && via.Login != 0:
		who, err = r.login(ctx, node, via.Login)
	default:
		err = dc.Errorf(dc.Denied, "", "",
			"node %s is a worker, and may do this only for a job or a user who has run `dcctl login` on it", node)
	}
	if err != nil {
		return dc.Principal{}, err
	}
	if who.UID != claimed.UID {
		return dc.Principal{}, dc.Errorf(dc.Denied, "", "", "node %s may speak for uid %d, not for uid %d",
			node, who.UID, claimed.UID)
	}
	who.PID, who.Command, who.Via.Worker = claimed.PID, claimed.Command[:min(len(claimed.Command), maxCommand)], true
	who.Command = strings.ToValidUTF8(who.Command, "")
	who.Umask, who.ByPath = claimed.Umask, claimed.ByPath // neither gives a right
	return who, nil
}

// maxCommand bounds the name of a caller's command, which ends up in logs and in the records of locks.
const maxCommand = 64

func (r *Records) login(ctx context.Context, node dc.NodeID, id uint64) (dc.Principal, error) {
	l, found, err := r.logins.find(ctx, node, func(l *dcpb.AuthLogin) bool {
		return l.Principal.GetVia().GetLogin() == id && r.current(l)
	})
	if err == nil && !found {
		err = dc.Errorf(dc.Denied, "", "", "the login on node %s has ended; run `dcctl login USER`", node)
	}
	return rpc.PrincipalFrom(l.GetPrincipal()), err
}

func (r *Records) current(l *dcpb.AuthLogin) bool { return r.now().UnixMilli() < l.ExpiresMs }

func (r *Records) job(ctx context.Context, node dc.NodeID, via *dc.Delegation) (dc.Principal, error) {
	p, found, err := r.jobs.find(ctx, node, func(p *work.Placed) bool {
		return p.Job == via.JobID && p.Version == via.Version
	})
	if err == nil && !found {
		err = dc.Errorf(dc.Denied, "", "", "version %d of job %d has no task on node %s", via.Version, via.JobID, node)
	}
	if err != nil {
		return dc.Principal{}, err
	}
	return p.Principal(), nil
}

// Placed implements Standing. The list is shared and must not be changed.
func (r *Records) Placed(ctx context.Context, node dc.NodeID, fresh bool) ([]*work.Placed, error) {
	if placed, ok := r.jobs.cached(node); ok && !fresh {
		return placed, nil
	}
	return r.jobs.fetch(ctx, node)
}

// busy refuses a node that has neither a login nor a job.
func (r *Records) busy(ctx context.Context, node dc.NodeID) error {
	logins, _ := r.logins.cached(node)
	if slices.ContainsFunc(logins, r.current) {
		return nil
	}
	_, found, jobsErr := r.jobs.find(ctx, node, func(*work.Placed) bool { return true })
	if found {
		return nil
	}
	_, found, loginsErr := r.logins.find(ctx, node, r.current)
	if found {
		return nil
	}
	return cmp.Or(jobsErr, loginsErr,
		error(dc.Errorf(dc.Denied, "", "", "node %s is a worker without a job or a login", node)))
}
