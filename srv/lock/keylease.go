package lock

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

const opLease = "lock.lease"

// admitToKeySpace is admit for a call that needs the policy's verb for the directory of a key space.
func (s *Service) admitToKeySpace(op string, h *dcpb.Header, dir string, verb dc.Verb) (*term, dc.Principal, error) {
	t, p, err := s.admit(op, h)
	if err == nil {
		err = s.cfg.Formats.Check(dc.Format013)
	}
	if err == nil {
		err = lock.CheckPath(op, dir)
	}
	if err == nil {
		err = s.cfg.Auth.Authorize(p, verb, policyPath(dir))
	}
	return t, p, err
}

// mayReadKey asks the policy, without a line in the audit.
func (s *Service) mayReadKey(p dc.Principal, path string) bool {
	return s.cfg.Auth.Rules().Decide(p, dc.VerbRead, policyPath(path), false).Allow
}

// viewLeases runs fn on a linearizable view, for a caller that may search the key space.
func (s *Service) viewLeases(
	ctx context.Context, r *dcpb.LockLeaseRequest, verb dc.Verb,
	fn func(*term, dc.Principal, storage.Reader, *dcpb.LockLeaseReply) error,
) (*dcpb.LockLeaseReply, error) {
	t, p, err := s.admitToKeySpace(opLease, r.Header, r.Dir, verb)
	if err != nil {
		return nil, err
	}
	out := &dcpb.LockLeaseReply{}
	return out, t.replica.View(ctx, func(rd storage.Reader) error {
		if _, err := lock.OpenKeySpace(rd, p, r.Dir, 0); err != nil {
			return err
		}
		out.Revision = int64(lock.Totals(rd).Revision)
		return fn(t, p, rd, out)
	})
}

// changeLease replicates a grant or a revocation, for a caller that may search the key space.
func (s *Service) changeLease(
	ctx context.Context, r *dcpb.LockLeaseRequest, op any,
) (*dcpb.LockLeaseReply, error) {
	t, p, err := s.admitToKeySpace(opLease, r.Header, r.Dir, dc.VerbWrite)
	if err != nil {
		return nil, err
	}
	err = t.replica.Local(func(rd storage.Reader) error {
		_, err := lock.OpenKeySpace(rd, p, r.Dir, 0)
		return err
	})
	if err != nil {
		return nil, err
	}
	res, err := t.proposeLease(ctx, rpc.RequestID(r.Header), lock.Command(op), r.Id)
	if err != nil {
		return nil, err
	}
	return &dcpb.LockLeaseReply{
		Revision: int64(res.Revision), Id: res.Lease.GetId(), GrantedSeconds: res.Lease.GetTtlSeconds(),
	}, nil
}

// LeaseGrant makes a lease of the caller's.
func (s *Service) LeaseGrant(ctx context.Context, r *dcpb.LockLeaseRequest) (*dcpb.LockLeaseReply, error) {
	uid := rpc.Principal(r.Header).UID
	return s.changeLease(ctx, r, &command.KeyLeaseGrant{Id: r.Id, TtlSeconds: r.TtlSeconds, Uid: uid})
}

// LeaseRevoke ends a lease and deletes its keys.
func (s *Service) LeaseRevoke(ctx context.Context, r *dcpb.LockLeaseRequest) (*dcpb.LockLeaseReply, error) {
	return s.changeLease(ctx, r, &command.KeyLeaseRevoke{Id: r.Id, Uid: rpc.Principal(r.Header).UID})
}

// LeaseRenew gives leases their full time again, after a majority has confirmed the leader. If one of them is expiring,
// the others are renewed and the call is dc.Unavailable: whether that lease goes is not known until the log says so.
func (s *Service) LeaseRenew(ctx context.Context, r *dcpb.LockLeaseRequest) (*dcpb.LockLeaseReply, error) {
	if len(r.Ids) > dc.MaxKeyRenewals {
		return nil, dc.Errorf(dc.TooLarge, opLease, "",
			"a call renews at most %d leases (MaxKeyRenewals)", dc.MaxKeyRenewals)
	}
	renew := func(t *term, p dc.Principal, rd storage.Reader, out *dcpb.LockLeaseReply) (err error) {
		for _, id := range r.Ids {
			l := lock.Lease(rd, id)
			if err := lock.CheckLeaseUser(l, p.UID); err != nil {
				return err
			}
			if l != nil && !t.keyLeases.renew(l.Serial) {
				err = dc.Errorf(dc.Unavailable, opLease, "", "lease %x is expiring, or the leader is new", id)
			}
			out.RenewedSeconds = append(out.RenewedSeconds, l.GetTtlSeconds())
		}
		return err
	}
	return s.viewLeases(ctx, r, dc.VerbWrite, renew)
}

// LeaseTimeToLive describes a lease, with those of its keys that the caller may read.
func (s *Service) LeaseTimeToLive(ctx context.Context, r *dcpb.LockLeaseRequest) (*dcpb.LockLeaseReply, error) {
	describe := func(t *term, p dc.Principal, rd storage.Reader, out *dcpb.LockLeaseReply) error {
		out.Id, out.LeftSeconds = r.Id, -1
		l := lock.Lease(rd, r.Id)
		if l == nil {
			return nil
		}
		left, known := t.keyLeases.left(l.Serial)
		if !known {
			return dc.Errorf(dc.Unavailable, opLease, "", "lease %x is expiring, or the leader is new", l.Id)
		}
		out.GrantedSeconds, out.LeftSeconds = l.TtlSeconds, int64(left.Seconds())
		if !r.Keys || !p.May(lock.Perm(lock.Stat(rd, r.Dir)), dc.MayRead) {
			return nil
		}
		for _, path := range lock.LeasedPaths(rd, l.Id) {
			dir, key := lock.KeyOfPath(path)
			if dir == r.Dir && p.May(lock.Perm(lock.Stat(rd, path)), dc.MayRead) && s.mayReadKey(p, path) {
				out.Keys = append(out.Keys, key)
			}
		}
		return nil
	}
	return s.viewLeases(ctx, r, dc.VerbRead, describe)
}

// LeaseList returns the ids of all leases.
func (s *Service) LeaseList(ctx context.Context, r *dcpb.LockLeaseRequest) (*dcpb.LockLeaseReply, error) {
	if err := s.awaitOverdue(ctx, r.Header, func() leaseUse { return leaseUse{all: true} }); err != nil {
		return nil, err
	}
	list := func(_ *term, _ dc.Principal, rd storage.Reader, out *dcpb.LockLeaseReply) error {
		for l := range lock.Leases(rd) {
			out.Ids = append(out.Ids, l.Id)
		}
		return nil
	}
	return s.viewLeases(ctx, r, dc.VerbRead, list)
}
