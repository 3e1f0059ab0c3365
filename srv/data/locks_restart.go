package data

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// A sessionMode is what the row of a session says about a restart of its daemon (docs/design/locks.md#file-locks).
type sessionMode int

const (
	modeOrdinary   sessionMode = iota
	modeRestarting             // it lasts for dc.RestartHold
	modeSuspended              // and the row has all its locks
	modeUnsure                 // the outcome of a change is unknown
)

func modeOf(restarting, suspended bool) sessionMode {
	switch {
	case restarting && suspended:
		return modeSuspended
	case restarting:
		return modeRestarting
	}
	return modeOrdinary
}

// expiryLocked is how long a session may be silent.
func (l *locks) expiryLocked(s *lockSession) time.Duration {
	if s.mode == modeOrdinary {
		return l.expiry
	}
	return l.expiry + dc.RestartHold - file.LockTTL
}

// setModeLocked logs the mode that a session asks for, after its claim has been taken in. The session's lock is held
// meanwhile, so that its rows are logged in the order of its requests.
func (l *locks) setModeLocked(ctx context.Context, s *lockSession, epoch uint64, q *dcpb.DataKeepLocksRequest) error {
	if q.Epoch != epoch && !q.Register || q.Number <= s.asked {
		return nil
	}
	s.asked = q.Number
	want := modeOf(q.Restarting, q.Suspended && (q.Register || q.Claim && s.claim == q.Number))
	if s.mode == want && (want != modeSuspended || !q.Claim) {
		return nil
	}
	row := s.row(want)
	if want == modeSuspended && q.Claim {
		for _, h := range q.Held {
			row.Held = append(row.Held, &command.DataHeldLock{
				Ino: h.GetIno(), Owner: h.GetOwner(), Start: h.GetStart(), End: h.GetEnd(),
				Exclusive: h.GetExclusive(), Flock: h.GetFlock(), Pid: h.GetPid(),
			})
		}
	}
	if s.mode == modeOrdinary {
		s.stopping = time.Now()
	}
	s.mode = modeUnsure
	err := l.record(ctx, row)
	if err == nil {
		s.mode = want
	}
	return err
}

func (s *lockSession) row(mode sessionMode) *command.DataLockSession {
	return &command.DataLockSession{
		Session: s.id, Node: uint64(s.node), Restarting: mode != modeOrdinary, Suspended: mode == modeSuspended,
	}
}

// inherit makes the session of a row of an earlier term. A suspended one has claimed by that row.
func (l *locks) inherit(row *command.DataLockSession) *lockSession {
	s := newLockSession(row.Session, dc.NodeID(row.Node))
	if s.mode = modeOf(row.Restarting, row.Suspended); s.mode != modeSuspended {
		return s
	}
	held := make([]file.Lock, 0, len(row.Held))
	for _, h := range row.Held {
		held = append(held, file.Lock{
			Ino: file.Ino(h.Ino), Owner: h.Owner, Start: h.Start, End: h.End,
			Exclusive: h.Exclusive, Flock: h.Flock, PID: h.Pid,
		})
	}
	s.claimed = l.table.Claim(s.id, held)
	return s
}

// anyRestarting tells whether a daemon is away that cannot report its open files, and is expected back.
func anyRestarting(rd storage.Reader) bool {
	return slices.ContainsFunc(data.LockSessions(rd), (*command.DataLockSession).GetRestarting)
}
