package topic

import (
	"context"
	"fmt"
	"math"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

const (
	never = 2 * dc.MaxTopicRetention
	// tickEvery is the least time between two ticks that keep up: ids expire as densely as they were published.
	tickEvery = 10 * time.Millisecond
)

// chore calls step until the term is over: after as long as it says, when the bell rings, and soon after an error.
func (t *term) chore(ctx context.Context, name string, b bell, step func(context.Context) (time.Duration, error)) {
	what := fmt.Sprintf("run the task %q of its topics", name)
	for quiet := time.Now(); ctx.Err() == nil; {
		wait, err := step(ctx)
		t.reportWork(ctx, 0, what, err)
		if err == nil {
			b.wait(ctx, wait)
			quiet = time.Now()
			continue
		}
		if time.Since(quiet) > reportEvery {
			t.log.Warn("a background task of a topic group keeps failing", "work", name, "err", err)
			quiet = time.Now()
		}
		retry.Sleep(ctx, retryAfter)
	}
}

// reportWork records the outcome of background work. id is a topic, or 0 for the whole group.
func (t *term) reportWork(ctx context.Context, id uint64, what string, err error) {
	unattended.Topics.ReportOn(ctx, t.log, unattended.Subject{Group: t.replica.Group(), ID: id}, what, err)
}

// until is how long it is to a time of the log's clock.
func (t *term) until(ms uint64) time.Duration {
	return time.Duration(int64(ms)-t.replica.Clock()) * time.Millisecond
}

// upgrade has the topics of version 0.4 and before converted.
func (t *term) upgrade(ctx context.Context) error {
	if err := t.cfg.Allowed(); err != nil {
		return err
	}
	for reported := (time.Time{}); ; {
		var id, left uint64
		var outdated bool
		err := t.replica.Local(func(rd storage.Reader) error {
			id, left, outdated = topic.Outdated(rd)
			return nil
		})
		if err != nil || !outdated {
			return err
		}
		if time.Since(reported) > reportEvery {
			t.log.Info("converting topics to segment files", "topic", id, "left_bytes", left)
			reported = time.Now()
		}
		if _, err := t.decide(ctx, &command.TopicCommand{Op: &command.TopicCommand_Upgrade{}}); err != nil {
			return err
		}
	}
}

// tick has the timers fire that are due.
func (t *term) tick(ctx context.Context) (time.Duration, error) {
	t.wakesAt(math.MaxUint64) // a timer that the view misses rings the bell
	var dueMs uint64
	var set bool
	err := t.replica.Local(func(rd storage.Reader) error {
		dueMs, set = topic.NextTimer(rd)
		return nil
	})
	if err != nil || !set {
		return never, err
	}
	if wait := t.until(dueMs); wait > 0 {
		t.wakesAt(dueMs)
		return min(max(wait, tickEvery), time.Hour), nil // the wall clock may be set meanwhile
	}
	if err := t.releaseOverdue(ctx, -t.until(dueMs)); err != nil {
		return 0, err
	}
	_, err = t.decide(ctx, &command.TopicCommand{Op: &command.TopicCommand_Tick{}})
	return 0, err
}

func (t *term) wakesAt(ms uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timerMs = ms
}

// sweep has some garbage removed.
func (t *term) sweep(ctx context.Context) (time.Duration, error) {
	var number uint64
	var g *command.TopicGarbage
	err := t.replica.Local(func(rd storage.Reader) error {
		number, g = topic.Garbage(rd)
		return nil
	})
	if err != nil || g == nil {
		return never, err
	}
	if g.DescriptorId != 0 {
		if err := t.cfg.Descriptors.RemoveDescriptor(ctx, dc.KindTopic, g.DescriptorId); err != nil {
			return 0, err
		}
	}
	_, err = t.decide(ctx, &command.TopicCommand{Op: &command.TopicCommand_Sweep{Sweep: number}})
	return 0, err
}
