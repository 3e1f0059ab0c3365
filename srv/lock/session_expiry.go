package lock

import (
	"context"
	"sync"
	"time"

	"missingos/srv/dc/retry"
	"missingos/storage/command"
)

// expireSessions ends the sessions that were silent for too long, from the take-over to the end of the term.
func (t *term) expireSessions(ctx context.Context, epoch uint64) {
	var running sync.WaitGroup
	defer running.Wait()
	slots := make(chan struct{}, atOnce)
	for ctx.Err() == nil {
		due, next := t.takeDueSessions()
		for _, id := range due {
			running.Go(func() {
				slots <- struct{}{}
				t.expireSession(ctx, &command.LockEndSession{Session: id, Lost: true, Epoch: epoch})
				<-slots
			})
		}
		if rest(ctx, next, t.closer); !next.IsZero() && time.Since(next) > paused {
			t.renewAll()
		}
	}
}

// takeDueSessions marks the sessions whose time is over. It also returns the next deadline, or zero.
func (t *term) takeDueSessions() (due []uint64, next time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	for id, l := range t.leases {
		switch {
		case l.ending:
		case !l.deadline.After(now):
			l.ending, due = true, append(due, id)
		case next.IsZero() || l.deadline.Before(next):
			next = l.deadline
		}
	}
	return due, next
}

// expireSession proposes the end of a session, under one id, until it has been applied (observe) or the term is over.
func (t *term) expireSession(ctx context.Context, c *command.LockEndSession) {
	const what = "end expired sessions"
	defer t.reportWork(c.Session, what, nil) // it may also end in another way
	for id := t.replica.NewID(); ctx.Err() == nil && t.hasSession(c.Session); {
		attempt, cancel := context.WithTimeout(ctx, proposeTimeout)
		_, err := t.do(attempt, id, c)
		cancel()
		if t.hasSession(c.Session) {
			t.reportWork(c.Session, what, err)
			retry.Sleep(ctx, retryAfter)
		}
	}
}

func (t *term) hasSession(id uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.leases[id] != nil
}

// renewAll gives every session a full TTL again, except those whose end may be on its way.
func (t *term) renewAll() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range t.leases {
		if !l.ending {
			l.deadline = time.Now().Add(l.ttl)
		}
	}
}
