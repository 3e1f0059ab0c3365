package client

import (
	"context"
	"time"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

// The locks of a file that this mount keeps taking are delegated to it: it takes them without asking, until the leader recalls them (docs/design/locks.md#delegation).
// Whenever the leader may believe that a file is delegated, it is so here or in doubt, or a request about it is under way. So the leader is told in the end.

const (
	delegateFrom = 8               // requests for locks of a file within file.DelegationIdle
	recalledFor  = 5 * time.Second // after a recall it is not asked for again
)

// lockTakes counts the requests for locks of a file.
type lockTakes struct {
	ino   file.Ino
	since time.Duration // in the future after a recall
	count int
}

// wantsDelegationLocked notes a request for a lock of ino, and tells whether to ask for its delegation.
func (s *fileSession) wantsDelegationLocked(ino file.Ino) bool {
	t, now := &s.takes[ino%file.MaxDelegations], s.k.d.cfg.Clock()
	if t.ino != ino || now-t.since > file.DelegationIdle {
		*t = lockTakes{ino: ino, since: now}
	}
	t.count++
	return t.count >= delegateFrom && now >= t.since && len(s.delegated) < file.MaxDelegations
}

func (f *lockedFile) delegatedLocked() bool { return f.s.delegated[f.ino] == f }

// delegateLocked takes in that the leader has delegated f.
func (f *lockedFile) delegateLocked() {
	f.s.delegated[f.ino], f.used = f, f.s.k.d.cfg.Clock()
	chans.Wake(f.s.listen)
}

// undelegateLocked ends a delegation, if f has one. The leader is yet to be told.
func (f *lockedFile) undelegateLocked() {
	if f.delegatedLocked() {
		delete(f.s.delegated, f.ino)
		f.doubt = true
	}
}

// takeDelegatedLocked takes l, which nothing here is in the way of, if f is delegated.
func (f *lockedFile) takeDelegatedLocked(l file.Lock) bool {
	if !f.delegatedLocked() || f.s.checkLocked() != nil {
		return false
	}
	f.believeLocked(file.Locks.Take, l)
	f.used = f.s.k.d.cfg.Clock()
	return true
}

// hearRecalls gives delegations back that are recalled or idle, and answers probes, until the session ends. It asks the
// leader only while the session has delegations or locks.
func (s *fileSession) hearRecalls(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.listen:
		}
		var last *dcpb.DataLockReply
		for more := true; more && ctx.Err() == nil; {
			last = s.awaitRecall(ctx, last)
			more = s.giveBack(ctx, file.Ino(last.GetRecalled())) || len(last.GetProbes()) > 0
		}
	}
}

// awaitRecall answers the probes of the last reply, which may be nil, and returns the next one; nil if that fails.
func (s *fileSession) awaitRecall(ctx context.Context, last *dcpb.DataLockReply) *dcpb.DataLockReply {
	var out *dcpb.DataLockReply
	epoch, err := s.await(ctx)
	if err == nil {
		err = s.k.d.first().query(ctx, func(ctx context.Context, c dcpb.DataClient, h *dcpb.Header) (err error) {
			q := &dcpb.DataLockRequest{Header: h, Session: s.id, Epoch: epoch}
			if last.GetEpoch() == epoch {
				q.Confirmed, q.Denied = s.k.answer(last.GetProbes())
			}
			out, err = c.AwaitRecall(ctx, q)
			return err
		})
	}
	if err != nil || out.Unknown { // a new leader is about to be claimed of, which ends all delegations
		chans.Wake(s.wake)
		retry.Sleep(ctx, retry.Around(maxBackoff))
		return nil
	}
	return out
}

// giveBack begins to give back a file that is recalled, and those that are idle. It tells whether any
// delegations or locks are left.
func (s *fileSession) giveBack(ctx context.Context, recalled file.Ino) (more bool) {
	s.k.mu.Lock()
	defer s.k.mu.Unlock()
	now := s.k.d.cfg.Clock()
	back := func(f *lockedFile) {
		f.undelegateLocked()
		f.doubt = true // the recall may have overtaken the answer that delegates it
		f.tellLocked(ctx)
	}
	if f := s.files[recalled]; f != nil {
		s.takes[recalled%file.MaxDelegations] = lockTakes{ino: recalled, since: now + recalledFor}
		back(f)
	}
	for _, f := range s.delegated {
		if now-f.used >= file.DelegationIdle {
			back(f)
		}
	}
	return len(s.delegated) > 0 || s.ranges > 0
}
