package topicfs

import (
	"context"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
)

var _ synth.Pollable = (*reader)(nil)

// AwaitData takes messages as a read would, since another consumer could otherwise get them before the read. If there
// is none, waiting for one acknowledges the last message of `next`, which would else come again on an idle queue.
func (r *reader) AwaitData(ctx context.Context, onlyLooks bool) bool {
	if r.calling.take(ctx) != nil {
		return false
	}
	defer r.calling.give()
	for looked := false; r.ctx.Err() == nil; {
		if r.pending == nil {
			switch has, unsettled := r.holds(); {
			case has || ctx.Err() != nil:
				return has
			case unsettled && r.form == withHeader: // it could no longer be settled
				return true
			case unsettled && !looked:
				looked = true
				r.takeAhead()
			case unsettled && onlyLooks && r.firstLook():
				return false
			default:
				r.refill()
			}
		}
		select {
		case err := <-r.pending:
			if err != nil {
				r.pending <- err // for the read
				return true
			}
			r.pending = nil
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// holds tells whether copyOut would give something, and whether the last message is still to be settled.
func (r *reader) holds() (has, unsettled bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.rest) > 0 || len(r.queue) > 0 && time.Since(r.takenAt) <= r.freshFor(), r.unsettled
}

// firstLook is true once for each message. A program that looks again is waiting in a loop.
func (r *reader) firstLook() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	first := r.polledPast != r.current
	r.polledPast = r.current
	return first
}

// takeAhead begins to take the next message, if there is one, and acknowledges nothing.
func (r *reader) takeAhead() {
	r.mu.Lock()
	old := r.takeUnreadLocked()
	r.mu.Unlock()
	r.begin(func() error {
		r.tell(client.TopicUnread, old)
		messages, err := r.consumer.Take(r.ctx, 1)
		if len(messages) > 0 {
			r.hold(messages)
		}
		return err
	})
}

// ackBeforeTaken begins to acknowledge the last message if takeAhead has found the next, and tells whether it did.
func (r *reader) ackBeforeTaken() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.unsettled || len(r.queue) == 0 {
		return false
	}
	r.unsettled = false
	r.consumer.Done(r.current)
	r.begin(func() error {
		if _, err := r.consumer.Take(r.ctx, 0); err != nil {
			return err
		}
		return r.checkProgress()
	})
	return true
}
