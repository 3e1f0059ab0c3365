package topicfs

import (
	"context"
	"slices"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

const (
	// minFresh is how long a message may wait for its reader however short the visibility timeout is.
	minFresh = 10 * time.Millisecond
	// reportAfter is how far the leader may be behind in knowing which messages were read.
	reportAfter = 100 * time.Millisecond
)

// freshFor is how long after it was taken a message is still handed out. Later the reader would have too little of the
// lease left, so the message is taken again.
func (r *reader) freshFor() time.Duration { return max(*r.settings.Visibility/2, minFresh) }

// keepFor is how long an unread message is kept. It goes back before its lease runs out and counts as a delivery.
func (r *reader) keepFor() time.Duration { return r.freshFor() * 3 / 2 }

func (r *reader) reportDelay() time.Duration { return min(reportAfter, r.freshFor()/2) }

// restart has a timer call fn after d, and makes the timer if it is nil. One timer always has the same fn.
func restart(timer **time.Timer, d time.Duration, fn func()) {
	if *timer == nil {
		*timer = time.AfterFunc(d, fn)
	} else {
		(*timer).Reset(d)
	}
}

// hold keeps messages that were just taken.
func (r *reader) hold(messages []client.TopicDelivery) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.queue, r.takenAt, r.first = messages, time.Now(), messages[0].ID
	restart(&r.expiry, r.keepFor(), r.giveBackOld)
	restart(&r.stall, r.reportDelay(), r.reportStall)
}

// reportStall tells the leader if the first message that was taken is still unread. The leader counts that one from
// the start, which saves a round for each message of a reader that keeps up.
func (r *reader) reportStall() {
	r.tellInTurn(client.TopicNotReadYet, func() []client.TopicLease {
		first := r.first
		if r.unread && r.current == first || len(r.queue) > 0 && r.queue[0].ID == first {
			r.first = client.TopicLease{}
			return []client.TopicLease{first}
		}
		return nil
	})
}

// takeUnreadLocked forgets the leases of messages that were not read to their end, and returns them. The text of one
// that was begun stays, so that the reader never sees a cut line.
func (r *reader) takeUnreadLocked() (ids []client.TopicLease) {
	if r.unread {
		ids = append(ids, r.current)
	}
	for i := range r.queue {
		ids = append(ids, r.queue[i].ID)
	}
	r.queue, r.unread = nil, false
	return ids
}

func (r *reader) giveBackOld() {
	r.tellInTurn(client.TopicUnread, func() []client.TopicLease {
		if time.Since(r.takenAt) < r.keepFor() { // others were taken since the timer fired
			return nil
		}
		if r.unread && r.timers.SuspendedSince(time.Now().Add(-r.keepFor())) { // its reader could not go on
			r.expiry.Reset(r.keepFor())
			return nil
		}
		return r.takeUnreadLocked()
	})
}

// noteReadLocked has the leader told that the current message was read, unless it counts already.
func (r *reader) noteReadLocked() {
	if r.current == r.first {
		return
	}
	if r.read = append(r.read, r.current); len(r.read) == 1 {
		restart(&r.report, r.reportDelay(), r.reportRead)
	}
}

func (r *reader) reportRead() {
	r.tellInTurn(client.TopicRead, func() []client.TopicLease {
		read := r.read
		r.read = nil
		return read
	})
}

// endLeases tells the leader all that it does not know yet, and waits for timers that are doing so.
func (r *reader) endLeases() {
	r.tellInTurn(client.TopicUnread, func() []client.TopicLease {
		r.stopTimersLocked()
		return r.takeUnreadLocked()
	})
	r.reportRead()
}

func (r *reader) stopTimersLocked() {
	for _, timer := range []*time.Timer{r.expiry, r.report, r.stall} {
		if timer != nil {
			timer.Stop()
		}
	}
}

// tellInTurn is tell for the leases that chooseLocked returns.
func (r *reader) tellInTurn(outcome client.TopicOutcome, chooseLocked func() []client.TopicLease) {
	_ = r.reporting.take(context.Background()) // fails only when ctx ends
	defer r.reporting.give()
	r.mu.Lock()
	ids := chooseLocked()
	r.mu.Unlock()
	r.tell(outcome, ids)
}

// tell reports messages as read or as unread. If that fails, their leases run out.
func (r *reader) tell(outcome client.TopicOutcome, ids []client.TopicLease) {
	if len(ids) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), dc.OpTimeout)
	defer cancel()
	r.tellWithin(ctx, outcome, ids)
}

func (r *reader) tellWithin(ctx context.Context, outcome client.TopicOutcome, ids []client.TopicLease) {
	for some := range slices.Chunk(ids, dc.MaxTopicTake) {
		if r.group.store.Settle(ctx, r.group.d, r.group.name, outcome, 0, some...) != nil {
			return
		}
	}
}

// noteAcks counts acknowledgements that came too late, and records each in /dc/.dc/errors.
func (r *reader) noteAcks(lost int) {
	if lost == 0 {
		r.lostAcks = 0
		return
	}
	r.lostAcks += lost
	synth.Report(r.ctx, r.tooLate("a message was"))
}

// checkProgress fails a read once a reader's work has been in vain several times in a row. A single slow message must
// not end a `while read` loop.
func (r *reader) checkProgress() error {
	if r.lostAcks < dc.MaxTopicLostAcks {
		return nil
	}
	r.lostAcks = 0
	return r.tooLate("several messages in a row (MaxTopicLostAcks) were")
}

func (r *reader) tooLate(subject string) error {
	return dc.Errorf(dc.Stale, "topic.ack", r.group.path(),
		"%s acknowledged too late: delivered again or dead after the visibility timeout of %s, or the group was moved; "+
			"raise visibility in the group's ctl, or use dcctl topic take TOPIC GROUP -- CMD",
		subject, *r.settings.Visibility)
}
