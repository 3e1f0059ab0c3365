package data

import (
	"cmp"
	"context"
	"errors"
	"slices"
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
		return s.checkUnchecked(ctx, c, q)
	}
	err := c.Busy(ctx)
	if err == nil && q.Claim && !s.knowsLocks(c, q) {
		var unchecked []*dcpb.DataFileLock
		q.Refused, unchecked, err = s.refusedFiles(ctx, c, q.Held)
		if err == nil && len(q.Refused) > 0 && !q.Divisible {
			err = dc.Denied
		}
		if err == nil && len(unchecked) > 0 {
			err = s.noteUnchecked(c, q, unchecked)
		}
	} else if err == nil {
		return s.checkUnchecked(ctx, c, q)
	}
	if !errors.Is(err, dc.Denied) {
		return err
	}
	q.End, q.Register = true, false
	return nil
}

// sessionOf returns a nil session if this leader does not know that of q.
func (s *Service) sessionOf(c *guard.Call, q *dcpb.DataKeepLocksRequest) (*locks, *lockSession) {
	t := s.leaders.Of(c.Group)
	if t == nil {
		return nil, nil
	}
	se, _ := t.locks.session(q.Session, c.Who.Node)
	return t.locks, se
}

// noteUnchecked lets a worker keep locks that could not be checked. Their holders are alive and rely on them.
func (s *Service) noteUnchecked(c *guard.Call, q *dcpb.DataKeepLocksRequest, unchecked []*dcpb.DataFileLock) error {
	_, se := s.sessionOf(c, q)
	if se == nil {
		return dc.Errorf(dc.Unavailable, "lock", "", "this leader does not know the session")
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	if len(se.unchecked) > file.MaxLocks {
		return dc.Denied
	}
	se.unchecked = append(se.unchecked, unchecked...)
	return nil
}

// checkUnchecked checks those locks again at a renewal. While the session has one that is refused it is not renewed,
// so that it ends first on the worker and then here.
func (s *Service) checkUnchecked(ctx context.Context, c *guard.Call, q *dcpb.DataKeepLocksRequest) error {
	l, se := s.sessionOf(c, q)
	if se == nil || q.End {
		return nil
	}
	se.mu.Lock()
	held := slices.Clone(se.unchecked)
	se.mu.Unlock()
	held = slices.DeleteFunc(held, func(h *dcpb.DataFileLock) bool { return !l.table.Has(se.id, file.Ino(h.GetIno())) })
	if len(held) == 0 {
		return nil
	}
	refused, unchecked, err := s.refusedFiles(ctx, c, held)
	if len(refused) > 0 {
		return dc.Errorf(dc.Denied, "lock", file.Ino(refused[0]).String(), "nobody on the worker may lock the file")
	}
	if err != nil || len(unchecked) > 0 {
		return err
	}
	passed := map[uint64]bool{}
	for _, h := range held {
		passed[h.GetIno()] = true
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	se.unchecked = slices.DeleteFunc(se.unchecked, func(h *dcpb.DataFileLock) bool { return passed[h.GetIno()] })
	return nil
}

// knowsLocks tells that the session has claimed in this epoch before. The handler then keeps it to the files it has.
func (s *Service) knowsLocks(c *guard.Call, q *dcpb.DataKeepLocksRequest) bool {
	l, se := s.sessionOf(c, q)
	if se == nil || l.begun() != q.Epoch {
		return false
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	return se.claimed
}

// refusedFiles returns the files that none of the worker's logins or jobs could lock now, and those whose group
// does not tell.
func (s *Service) refusedFiles(
	ctx context.Context, c *guard.Call, held []*dcpb.DataFileLock,
) (refused []uint64, unchecked []*dcpb.DataFileLock, _ error) {
	users, err := c.Users(ctx)
	if err != nil {
		return nil, nil, err
	}
	var (
		checks errgroup.Group
		silent [file.MaxGroups]atomic.Bool
		mu     sync.Mutex
	)
	check := func(ino uint64) error {
		ctx, cancel := context.WithTimeout(ctx, claimTimeout)
		defer cancel()
		group := &silent[0]
		if s.cfg.Groups != nil {
			group = &silent[s.groupOf(file.Ino(ino))]
		}
		denied := false
		if !group.Load() {
			err := s.allowAny(ctx, *c, users, ino)
			if err == nil || ctx.Err() == nil && !errors.Is(err, dc.Denied) {
				return err
			}
			denied = ctx.Err() == nil
			group.CompareAndSwap(false, ctx.Err() != nil)
		}
		mu.Lock()
		defer mu.Unlock()
		if denied {
			refused = append(refused, ino)
		} else {
			unchecked = append(unchecked, &dcpb.DataFileLock{Ino: ino})
		}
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
	return refused, unchecked, err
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
