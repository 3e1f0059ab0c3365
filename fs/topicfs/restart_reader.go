package topicfs

import (
	"cmp"
	"context"
	"encoding/json"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/message"
)

// suspendWait bounds what a stopping daemon tells the leader of a reader. Without a leader no lease runs out.
const suspendWait = 3 * time.Second

// A savedReader has the fields of a reader that holds at most its current message.
type savedReader struct {
	Settings   client.GroupSettings
	Framing    message.Framing
	Partitions int
	Consumer   client.SavedConsumer
	LostAcks   int  `json:",omitempty"`
	Stopped    bool `json:",omitempty"`

	Current           client.TopicLease
	Rest              []byte        `json:",omitempty"`
	Unread, Unsettled bool          `json:",omitempty"`
	Extended          time.Duration `json:",omitempty"`
}

// Suspend gives back the messages that were not begun, sends the last acknowledgement, and has the lease of the
// message that the descriptor holds outlast the restart. The messages that `take` has handed out are no descriptor's.
func (r *reader) Suspend(ctx context.Context) (json.RawMessage, error) {
	ctx, cancel := context.WithTimeout(ctx, suspendWait)
	defer cancel()
	stopped := r.ctx.Err() != nil
	r.stopTaking()
	defer r.calling.give()
	if err := r.reporting.take(ctx); err == nil { // otherwise there is no leader to be told in the wrong order
		defer r.reporting.give()
	}
	r.mu.Lock()
	r.stopTimersLocked()
	saved := savedReader{
		Settings: r.settings, Framing: r.topic.Framing, Partitions: r.topic.Partitions, Stopped: stopped,
		Current: r.current, Rest: r.rest, Unread: r.unread, Unsettled: r.unsettled, Extended: r.extended,
	}
	r.unread = false
	prefetched, read, frozen := r.takeUnreadLocked(), r.read, r.timers.SuspendedSince(time.Now())
	r.read = nil
	r.mu.Unlock()
	_ = r.renew(ctx, saved, max(saved.lease(), dc.RestartHold)) // at worst the message is delivered again
	r.tellWithin(ctx, client.TopicUnread, prefetched)
	r.tellWithin(ctx, client.TopicRead, read)
	_, _ = r.consumer.Take(ctx, 0) // what it cannot send is saved
	if frozen {
		_ = r.leasesOfTask().Postpone(ctx, dc.RestartHold)
	}
	saved.Consumer, saved.LostAcks = r.consumer.Save(), r.lostAcks
	return handover.Marshal(saved)
}

// lease is how long the current message was last leased for.
func (s savedReader) lease() time.Duration { return cmp.Or(s.Extended, *s.Settings.Visibility) }

// renew leases the message that the reader holds, if any, for a time from now. It counts as it did before.
func (r *reader) renew(ctx context.Context, saved savedReader, d time.Duration) error {
	if saved.Stopped || !saved.Unread && !saved.Unsettled {
		return nil
	}
	g := r.group
	if err := g.store.Settle(ctx, g.d, g.name, client.TopicExtend, d, saved.Current); err != nil || !saved.Unread {
		return err
	}
	return g.store.Settle(ctx, g.d, g.name, client.TopicNotReadYet, 0, saved.Current)
}

// resumeReader gives the message that the reader holds its whole time again, as a new leader does.
func (c group) resumeReader(ctx context.Context, f form, saved savedReader) (*reader, error) {
	c.settings = saved.Settings
	r := c.newReader(ctx, f, client.TopicSettings{Framing: saved.Framing, Partitions: saved.Partitions})
	// The reader learns of a lease that has ended when it settles the message.
	if err := r.renew(ctx, saved, saved.lease()); err != nil && dc.KindOf(err) == dc.Unavailable {
		r.cancel()
		return nil, err
	}
	r.consumer.Restore(saved.Consumer)
	r.holder, r.lostAcks = saved.Consumer.Holder, saved.LostAcks
	r.mu.Lock()
	defer r.mu.Unlock()
	r.current, r.rest, r.unread, r.unsettled = saved.Current, saved.Rest, saved.Unread, saved.Unsettled
	if r.extended, r.takenAt = saved.Extended, time.Now(); r.unread {
		restart(&r.expiry, r.keepFor(), r.giveBackOld)
	}
	if saved.Stopped {
		r.cancel()
	} else if r.holder != 0 {
		go r.rejoinTask()
	}
	return r, nil
}
