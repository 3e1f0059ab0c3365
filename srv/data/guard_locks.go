package data

import (
	"context"
	"errors"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
)

// claimsAtOnce is how many files of a worker's claim are checked at a time.
const claimsAtOnce = 16

// checkKeepLocks ends the session of a worker that claims a lock which nobody there could take. A refusal would leave
// the leader waiting for that session.
func (s *Service) checkKeepLocks(ctx context.Context, c *guard.Call, q *dcpb.DataKeepLocksRequest) error {
	if len(q.Held) == 0 {
		return nil
	}
	err := c.Busy(ctx)
	if err == nil && q.Claim && !s.knowsLocks(c, q) {
		err = s.checkClaimedFiles(ctx, c, q.Held)
	}
	if !errors.Is(err, dc.Denied) {
		return err
	}
	q.End, q.Register = true, false
	return nil
}

// knowsLocks tells that the session has claimed in this epoch before. The handler then keeps it to the files it has.
func (s *Service) knowsLocks(c *guard.Call, q *dcpb.DataKeepLocksRequest) bool {
	t := s.leaders.Of(c.Group)
	if t == nil || t.locks.begun() != q.Epoch {
		return false
	}
	se, _ := t.locks.session(q.Session, c.Who.Node)
	if se == nil {
		return false
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	return se.claimed
}

// checkClaimedFiles requires of each file that one of the worker's logins or jobs could lock it now.
func (s *Service) checkClaimedFiles(ctx context.Context, c *guard.Call, held []*dcpb.DataFileLock) error {
	users, err := c.Users(ctx)
	if err != nil {
		return err
	}
	checks, ctx := errgroup.WithContext(ctx)
	checks.SetLimit(claimsAtOnce)
	seen := map[uint64]bool{}
	for _, l := range held {
		if !seen[l.GetIno()] {
			seen[l.GetIno()] = true
			checks.Go(func() error { return s.allowAny(ctx, *c, users, l.GetIno()) })
		}
	}
	return checks.Wait()
}

// allowAny lets a file pass that has no path any more, since nobody can open it.
func (s *Service) allowAny(ctx context.Context, c guard.Call, users []dc.Principal, ino uint64) error {
	for _, c.Who = range users {
		if err := s.allow(ctx, &c, useOf(ino, reading)); errors.Is(err, dc.Stale) {
			return nil
		} else if !errors.Is(err, dc.Denied) {
			return err
		}
	}
	return dc.Denied
}
