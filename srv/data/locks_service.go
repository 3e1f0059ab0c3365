package data

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// locksOf admits a request about locks.
func (s *Service) locksOf(h *dcpb.Header) (*locks, dc.NodeID, error) {
	r, _, err := s.admit("lock", h)
	if err != nil {
		return nil, 0, err
	}
	if s.cfg.Locks != nil {
		if err := s.cfg.Locks(); err != nil {
			return nil, 0, err
		}
	}
	t := s.leaders.Of(r.Group())
	if t == nil {
		return nil, 0, dc.Errorf(dc.NotLeader, "lock", "",
			"this node has only just become the leader, or no longer leads")
	}
	return t.locks, rpc.Principal(h).Node, nil
}

// KeepLocks hears that a mount is alive. What it answers holds when the question was asked: it confirms that it leads before.
func (s *Service) KeepLocks(ctx context.Context, q *dcpb.DataKeepLocksRequest) (*dcpb.DataKeepLocksReply, error) {
	l, node, err := s.locksOf(q.Header)
	if err != nil {
		return nil, err
	}
	if q.Restarting {
		if err := s.cfg.Formats.Check(dc.Format013); err != nil {
			return nil, err
		}
	}
	epoch, err := l.begin(ctx)
	if err != nil {
		return nil, err
	}
	se, err := l.session(q.Session, node)
	if err != nil {
		return nil, err
	}
	switch {
	case q.End && se != nil:
		return &dcpb.DataKeepLocksReply{Epoch: epoch, Lost: true}, l.drop(ctx, se)
	case se == nil && q.Register:
		if err := l.register(ctx, q.Session, node, modeOf(q.Restarting, q.Suspended)); err != nil {
			return nil, err
		}
		if se, err = l.session(q.Session, node); err != nil {
			return nil, err
		}
	}
	if se == nil {
		return l.unknown(ctx, epoch, q.Session)
	}
	out, err := l.keep(ctx, se, epoch, q)
	if err != nil {
		return nil, err
	}
	if err := l.confirm(ctx); err != nil {
		return nil, err
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	if se.ending {
		return nil, dc.Errorf(dc.Unavailable, "lock", "", "the session is being ended")
	}
	// Any answer extends the mount's locks, so one that keeps all others waiting gets none, and then expires.
	if expiry := l.expiryLocked(se); !se.claimed && time.Since(se.awaited) > expiry {
		return nil, dc.Errorf(dc.Unavailable, "lock", "", "the session has not reported its locks within %s", expiry)
	}
	if !q.AnswersProbes {
		se.confirmAllLocked()
	}
	se.heard, out.Restarting = time.Now(), se.mode == modeRestarting || se.mode == modeSuspended
	return out, nil
}

// unknown answers about a session that is not in memory.
func (l *locks) unknown(ctx context.Context, epoch, session uint64) (*dcpb.DataKeepLocksReply, error) {
	registered := false
	err := l.replica.View(ctx, func(rd storage.Reader) error {
		_, registered = data.LockSession(rd, session)
		return nil
	})
	switch {
	case err != nil:
		return nil, err
	case registered: // by a command whose outcome was not known
		return nil, dc.Errorf(dc.Unavailable, "lock", "", "the session is being registered")
	}
	return &dcpb.DataKeepLocksReply{Epoch: epoch, Lost: true}, nil
}

// keep takes in what a session says.
func (l *locks) keep(
	ctx context.Context, se *lockSession, epoch uint64, q *dcpb.DataKeepLocksRequest,
) (*dcpb.DataKeepLocksReply, error) {
	se.mu.Lock()
	defer se.mu.Unlock()
	if se.ending {
		return nil, dc.Errorf(dc.Unavailable, "lock", "", "the session is being ended")
	}
	se.settled = max(se.settled, q.Settled)
	if q.Claim && q.Epoch == epoch && q.Number > se.claim {
		if len(q.Refused) > 0 {
			return &dcpb.DataKeepLocksReply{Epoch: epoch, Refused: q.Refused}, nil
		}
		held := make([]file.Lock, 0, len(q.Held))
		for _, h := range q.Held {
			if err := l.checkRestated(ctx, se, file.Ino(h.GetIno())); err != nil {
				return nil, err
			}
			held = append(held, lockFrom(h, se.id))
		}
		if !l.table.Claim(se.id, held) {
			return nil, dc.Errorf(dc.Conflict, "lock", "", "node %s claims locks that others hold", se.node)
		}
		was := se.claimed
		se.claimed, se.claim = true, q.Number
		l.settle(was)
	}
	if err := l.setModeLocked(ctx, se, epoch, q); err != nil {
		return nil, err
	}
	return &dcpb.DataKeepLocksReply{Epoch: epoch, Known: se.claimed && (q.Epoch == epoch || q.Register)}, nil
}

// checkRestated keeps a worker from getting a lock by saying that it has it. The guard has checked its permission for
// the files that its session has. Until a session has claimed, this leader does not know which those are.
func (l *locks) checkRestated(ctx context.Context, se *lockSession, ino file.Ino) error {
	if guard.FromWorker(ctx) && se.claimed && !l.table.Has(se.id, ino) {
		return dc.Errorf(dc.Conflict, "lock", ino.String(), "worker %s claims a lock that it was not granted", se.node)
	}
	return nil
}

func lockFrom(m *dcpb.DataFileLock, session uint64) file.Lock {
	return file.Lock{
		Ino: file.Ino(m.GetIno()), Session: session, Owner: m.GetOwner(), Start: m.GetStart(), End: m.GetEnd(), Exclusive: m.GetExclusive(),
		Flock: m.GetFlock(), PID: m.GetPid(),
	}
}

// message is the answer's form of a lock, with the node that its session is of.
func (l *locks) message(x file.Lock) *dcpb.DataFileLock {
	l.mu.Lock()
	defer l.mu.Unlock()
	m := &dcpb.DataFileLock{
		Ino: uint64(x.Ino), Session: x.Session, Owner: x.Owner, Start: x.Start, End: x.End, Exclusive: x.Exclusive, Flock: x.Flock, Pid: x.PID,
	}
	if s := l.sessions[x.Session]; s != nil {
		m.Node = uint64(s.node)
	}
	return m
}

// Lock does one thing with a lock of a file. A grant needs no confirmation that this node still leads: a new leader waits for every mount that might believe it.
// That a lock is not to be had does.
func (s *Service) Lock(ctx context.Context, q *dcpb.DataLockRequest) (*dcpb.DataLockReply, error) {
	l, node, err := s.locksOf(q.Header)
	if err != nil {
		return nil, err
	}
	if q.Op == dcpb.DataLockOp_DATA_LOCK_OP_ASK {
		return l.ask(ctx, node, q)
	}
	epoch, err := l.begin(ctx)
	if err != nil {
		return nil, err
	}
	se, err := l.session(q.Session, node)
	if err != nil {
		return nil, err
	}
	unknown := &dcpb.DataLockReply{Unknown: true, Epoch: epoch}
	if se == nil || q.Epoch != epoch {
		return unknown, nil
	}
	if q.Op == dcpb.DataLockOp_DATA_LOCK_OP_TRY || q.Op == dcpb.DataLockOp_DATA_LOCK_OP_WAIT {
		if err := l.await(ctx, file.Ino(q.Lock.GetIno()), se.id); err != nil {
			return nil, err
		}
	}
	out, err := l.change(ctx, se, q)
	switch {
	case err != nil && (dc.KindOf(err) == dc.Again || dc.KindOf(err) == dc.Deadlock):
		if held, found := l.table.Conflict(lockFrom(q.Lock, se.id)); !found || !l.confirmHolder(ctx, held, node, q) {
			return unconfirmed(q, epoch)
		}
		if cerr := l.confirm(ctx); cerr != nil {
			return nil, cerr
		}
		return nil, err
	case err != nil:
		return nil, err
	case out == nil:
		return unknown, nil
	}
	out.Epoch = epoch
	return out, nil
}

// change changes the table for a session that takes part; nil: it does not.
func (l *locks) change(ctx context.Context, se *lockSession, q *dcpb.DataLockRequest) (*dcpb.DataLockReply, error) {
	se.mu.Lock()
	defer se.mu.Unlock()
	if se.ending || !se.claimed {
		return nil, nil
	}
	if q.Number < se.settled {
		return nil, dc.Errorf(dc.Stale, "lock", "", "the request came too late: its mount has already resolved it")
	}
	se.settled = max(se.settled, q.Settled)
	x := lockFrom(q.Lock, se.id)
	if x.Start > x.End {
		return nil, dc.Errorf(dc.Invalid, "lock", x.Ino.String(), "the range ends before it starts")
	}
	switch q.Op {
	case dcpb.DataLockOp_DATA_LOCK_OP_TRY, dcpb.DataLockOp_DATA_LOCK_OP_WAIT:
		w, err := l.table.Lock(x, q.Place, q.Op == dcpb.DataLockOp_DATA_LOCK_OP_WAIT)
		if err != nil {
			return nil, err
		}
		return &dcpb.DataLockReply{Granted: w == nil, Queued: w != nil, Delegated: q.Delegable && l.table.Delegate(x.Ino, se.id)}, nil
	case dcpb.DataLockOp_DATA_LOCK_OP_UNLOCK:
		l.table.Unlock(x)
		return &dcpb.DataLockReply{}, nil
	case dcpb.DataLockOp_DATA_LOCK_OP_CANCEL:
		return &dcpb.DataLockReply{Granted: l.table.Cancel(x, q.Place)}, nil
	case dcpb.DataLockOp_DATA_LOCK_OP_STATE:
		if err := l.checkRestated(ctx, se, x.Ino); err != nil && len(q.Held) > 0 {
			return nil, err
		}
		held := make([]file.Lock, 0, len(q.Held))
		for _, h := range q.Held {
			held = append(held, lockFrom(h, se.id))
		}
		if !l.table.Replace(x.Ino, se.id, held, q.Waiting) {
			return nil, dc.Errorf(dc.Conflict, "lock", x.Ino.String(), "node %s claims locks that others hold", se.node)
		}
		return &dcpb.DataLockReply{}, nil
	}
	return nil, dc.Errorf(dc.Unsupported, "lock", "", "this node's version does not support lock operation %d", q.Op)
}

// ask tells what is in the way of a lock.
func (l *locks) ask(ctx context.Context, node dc.NodeID, q *dcpb.DataLockRequest) (*dcpb.DataLockReply, error) {
	epoch, err := l.begin(ctx)
	if err == nil {
		err = l.await(ctx, file.Ino(q.Lock.GetIno()), 0)
	}
	if err != nil {
		return nil, err
	}
	out := &dcpb.DataLockReply{Epoch: epoch}
	if c, conflict := l.table.Conflict(lockFrom(q.Lock, q.Session)); conflict {
		if !l.confirmHolder(ctx, c, node, q) {
			return unconfirmed(q, epoch)
		}
		out.Conflict = l.message(c)
	}
	return out, l.confirm(ctx)
}

// AwaitLock waits a moment for a place in a queue to be served. Its answer that it is no longer queued says nothing about the lock: the request for it is to be repeated.
func (s *Service) AwaitLock(ctx context.Context, q *dcpb.DataLockRequest) (*dcpb.DataLockReply, error) {
	l, node, err := s.locksOf(q.Header)
	if err != nil {
		return nil, err
	}
	epoch := l.begun()
	se, err := l.session(q.Session, node)
	if err != nil {
		return nil, err
	}
	if se == nil || epoch != q.Epoch {
		return &dcpb.DataLockReply{Unknown: true, Epoch: epoch}, nil
	}
	w := l.table.Waiting(file.Ino(q.Lock.GetIno()), q.Session, q.Place)
	if w == nil {
		return &dcpb.DataLockReply{Epoch: epoch}, nil
	}
	if l.soon(ctx, w.Done()) {
		return &dcpb.DataLockReply{Epoch: epoch}, nil
	}
	select {
	case <-l.over:
		return nil, dc.Errorf(dc.NotLeader, "lock", "", "this node no longer leads")
	default:
		return &dcpb.DataLockReply{Epoch: epoch, Queued: true}, nil
	}
}

// AwaitRecall waits a moment for a file that a session is to give back, or for probes that it is to answer.
func (s *Service) AwaitRecall(ctx context.Context, q *dcpb.DataLockRequest) (*dcpb.DataLockReply, error) {
	l, node, err := s.locksOf(q.Header)
	if err != nil {
		return nil, err
	}
	out := &dcpb.DataLockReply{Epoch: l.begun()}
	se, err := l.session(q.Session, node)
	if err != nil {
		return nil, err
	}
	if out.Unknown = se == nil || out.Epoch != q.Epoch; out.Unknown {
		return out, nil
	}
	se.answerProbes(q)
	select {
	case <-se.probed:
		out.Probes = se.openProbes()
	case ino := <-se.recalls:
		out.Recalled = uint64(ino)
	case <-time.After(file.DelegationIdle):
	case <-ctx.Done():
	case <-l.over:
	}
	return out, nil
}

// listedPathBytes keeps a list of locks within one message: beyond it paths are left out.
const listedPathBytes = 1 * dc.MiB

// Locks lists who holds and waits for what, with the paths that the caller may see.
func (s *Service) Locks(ctx context.Context, q *dcpb.DataLocksRequest) (*dcpb.DataLocksReply, error) {
	l, _, err := s.locksOf(q.Header)
	if err != nil {
		return nil, err
	}
	limit := min(int(q.Limit), dc.MaxScanPage)
	if limit == 0 {
		limit = dc.MaxScanPage
	}
	l.recallAll(ctx)
	held, waiting := l.table.List(limit)
	out := &dcpb.DataLocksReply{Epoch: l.begun()}
	for _, x := range held {
		out.Held = append(out.Held, l.message(x))
	}
	for _, x := range waiting {
		out.Waiting = append(out.Waiting, l.message(x))
	}
	l.mu.Lock()
	out.Missing = uint64(l.missing)
	l.mu.Unlock()
	p := rpc.Principal(q.Header)
	who := &command.DataCaller{Uid: p.UID, Gid: p.GID, Groups: p.Groups}
	return out, l.replica.View(ctx, func(rd storage.Reader) error {
		room := listedPathBytes
		if auth := s.cfg.Access.Auth; auth != nil && !auth.Rules().Free(p, treeName) {
			room = 0 // the caller asks for each path, and the policy judges that
		}
		for _, m := range slices.Concat(out.Held, out.Waiting) {
			if room > 0 {
				if path, from := data.Path(rd, who, file.Ino(m.Ino), ""); from == 0 { // else the caller asks the groups on the way
					m.Path = []byte(path)
				}
				room -= len(m.Path)
			}
		}
		return nil
	})
}
