package data

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
)

const (
	claimsAtOnce = 16              // files of a worker's claim that are checked at a time
	claimTimeout = 2 * time.Second // for one of them; below the time for which the worker waits for an answer
)

// checkKeepLocks refuses the files of a worker's claim that nobody there could lock. If the worker cannot give up
// single files it ends the session, since an error would leave the leader waiting for that.
func (s *Service) checkKeepLocks(ctx context.Context, c *guard.Call, q *dcpb.DataKeepLocksRequest) error {
	if len(q.Held) == 0 {
		return nil
	}
	err := c.Busy(ctx)
	if err == nil && q.Claim && !s.knowsLocks(c, q) {
		if q.Refused, err = s.refusedFiles(ctx, c, q.Held); err == nil && len(q.Refused) > 0 && !q.Divisible {
			err = dc.Denied
		}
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

// refusedFiles returns the files that none of the worker's logins or jobs could lock now, or whose group does not tell.
func (s *Service) refusedFiles(ctx context.Context, c *guard.Call, held []*dcpb.DataFileLock) ([]uint64, error) {
	users, err := c.Users(ctx)
	if err != nil {
		return nil, err
	}
	var (
		checks  errgroup.Group
		silent  [file.MaxGroups]atomic.Bool
		mu      sync.Mutex
		refused []uint64
	)
	check := func(ino uint64) error {
		ctx, cancel := context.WithTimeout(ctx, claimTimeout)
		defer cancel()
		group := &silent[0]
		if s.cfg.Groups != nil {
			group = &silent[s.cfg.Groups.GroupOf(file.Ino(ino).Slot())]
		}
		if !group.Load() {
			err := s.allowAny(ctx, *c, users, ino)
			if err == nil || ctx.Err() == nil && !errors.Is(err, dc.Denied) {
				return err
			}
			group.CompareAndSwap(false, ctx.Err() != nil)
		}
		mu.Lock()
		defer mu.Unlock()
		refused = append(refused, ino)
		return nil
	}
	checks.SetLimit(claimsAtOnce)
	seen := map[uint64]bool{}
	for _, l := range held {
		if !seen[l.GetIno()] {
			seen[l.GetIno()] = true
			checks.Go(func() error { return check(l.GetIno()) })
		}
	}
	err = cmp.Or(checks.Wait(), ctx.Err())
	return refused, err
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
