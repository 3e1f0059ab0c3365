package lock

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// ttlOf returns for how long a session may be silent.
func ttlOf(se *command.LockSession) time.Duration {
	return time.Duration(max(se.TtlMs, se.RestartTtlMs)) * time.Millisecond
}

// logRestart logs the step of a planned restart that a keep-alive names, and returns the session after it.
func (s *Service) logRestart(ctx context.Context, t *term, r *dcpb.LockKeepAliveRequest) (*command.LockSession, error) {
	if err := s.cfg.Formats.Check(dc.Format013); err != nil { // the client has seen the gate open, and tries again
		return nil, dc.Errorf(dc.Unavailable, "lock.session", "", "%v", err)
	}
	c := &command.LockRestartSession{Session: r.Session, Serial: r.Serial, FirstOwner: r.FirstOwner}
	if r.Restarting {
		c.RestartTtlMs = uint32(dc.RestartHold.Milliseconds())
	}
	if _, err := t.do(ctx, t.replica.NewID(), c); err != nil {
		return nil, err
	}
	return t.liveSession(ctx, r.Session)
}

// noticeLeft returns how long a node must wait before it replaces a session that still lives. Holders learn of a crash
// only when the next daemon answers them, and need dc.LockSessionMargin to stop. The lock-delay counts towards that.
func (t *term) noticeLeft(node uint64) time.Duration {
	notice := dc.LockSessionMargin
	_ = t.replica.Local(func(rd storage.Reader) error { // if it fails, all of the time is waited
		notice -= time.Duration(lock.Totals(rd).LockDelayMs) * time.Millisecond
		return nil
	})
	if notice <= 0 {
		return 0
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range t.leases {
		if l.node == node {
			return max(0, min(notice, time.Until(l.deadline)))
		}
	}
	return 0
}
