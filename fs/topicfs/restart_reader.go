package topicfs

import (
	"cmp"
	"context"
	"encoding/json"
	"time"

	"missingos/fs/synth"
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
	Task       uint32 `json:",omitempty"` // its holder
	LostAcks   int    `json:",omitempty"`
	Stopped    bool   `json:",omitempty"`

	Current           client.TopicLease
	Rest              []byte        `json:",omitempty"`
	Unread, Unsettled bool          `json:",omitempty"`
	Extended          time.Duration `json:",omitempty"`

	Commands *synth.SavedLines `json:",omitempty"`
}

// Suspend gives back the messages that were not begun, sends the last acknowledgement, and has the lease of the
// message that the descriptor holds outlast the restart. client.Topics extends those that `take` has handed out.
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
		Task: r.holder, Commands: r.commands,
	}
	var held *client.HeldDelivery
	if !stopped && (r.unread || r.unsettled) {
		held = &client.HeldDelivery{ID: r.current, Lease: cmp.Or(r.extended, *r.settings.Visibility), Unread: r.unread}
	}
	r.unread = false
	prefetched, read, frozen := r.takeUnreadLocked(), r.read, r.timers.SuspendedSince(time.Now())
	r.read = nil
	r.mu.Unlock()
	saved.Consumer, saved.LostAcks = r.consumer.Suspend(ctx, held), r.lostAcks
	r.tellWithin(ctx, client.TopicUnread, prefetched)
	r.tellWithin(ctx, client.TopicRead, read)
	if frozen {
		_ = r.leasesOfTask().Postpone(ctx, dc.RestartHold)
	}
	return handover.Marshal(saved)
}

func (c group) resumeReader(ctx context.Context, f form, saved savedReader) (*reader, error) {
	c.settings = saved.Settings
	r := c.newReader(ctx, f, client.TopicSettings{Framing: saved.Framing, Partitions: saved.Partitions})
	if err := r.consumer.Resume(ctx, saved.Consumer); err != nil {
		r.cancel()
		return nil, err
	}
	r.holder, r.lostAcks, r.commands = saved.Task, saved.LostAcks, saved.Commands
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
