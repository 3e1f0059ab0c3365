package agent

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// withdrawn tells whether a task that is to stop may get its signal. The leader withdraws the endpoint when it orders
// the stop, and says how long clients need to notice that.
func (s *steering) withdrawn(delay time.Duration) bool {
	if s.signalAt.IsZero() {
		s.signalAt, s.noticed = time.Now().Add(delay), time.After(delay)
		s.announceWithdrawal()
	}
	return !time.Now().Before(s.signalAt)
}

// withdraw takes away the endpoint of a task that this node is about to stop by itself, and lets clients notice that.
func (t *task) withdraw(ctx context.Context, reason string) {
	job := t.process.Task()
	t.telling.Lock()
	listed := t.told != nil && t.told.ready && len(job.Ports)+len(t.imagePorts)+len(job.Spec.Accept) > 0
	t.telling.Unlock()
	if !listed {
		return
	}
	delay := dc.LastWithdrawDelay
	if t.orders().as.GetCount() > 1 {
		delay = dc.WithdrawDelay
	}
	t.tellRunning(false, reason)
	t.announceWithdrawal()
	retry.Sleep(ctx, delay)
}

// A withdrawer is a Process that tells the rest of its node when it is about to stop, as [driver.Process] does.
type withdrawer interface{ Withdraw() }

func (t *task) announceWithdrawal() {
	if p, ok := t.process.(withdrawer); ok {
		p.Withdraw()
	}
}
