package topicfs

import (
	"context"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
)

var _ synth.Pollable = (*reader)(nil)

// AwaitData takes messages as a read would, since another consumer could otherwise get them before the read. Waiting
// for the next message of `next` thus acknowledges the last, which would else come again on an idle queue.
func (r *reader) AwaitData(ctx context.Context, onlyLooks bool) bool {
	if r.calling.take(ctx) != nil {
		return false
	}
	defer r.calling.give()
	for r.ctx.Err() == nil {
		if r.pending == nil {
			switch has, unsettled := r.holds(); {
			case has || ctx.Err() != nil:
				return has
			case unsettled && onlyLooks:
				return r.hasBacklog(ctx)
			case unsettled && r.form == withHeader: // it could no longer be settled
				return true
			}
			r.refill()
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

// hasBacklog tells whether the group has messages that nobody holds, or a read is likely to fail.
func (r *reader) hasBacklog(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	g, err := r.group.store.Group(ctx, r.group.d, r.group.name)
	return err != nil || g.Total.Lag+g.Returned > g.InFlight
}
