package topicfs

import (
	"context"
	"strconv"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// A form is how a file shows deliveries.
type form int

const (
	plain  form = iota // next: the message alone; reading on acknowledges it
	withID             // take
	asJSON             // take.json
)

func (c group) stream(name string, f form) synth.File {
	return synth.Stream(c.key+"/"+name, synth.StreamSpec{
		Attr: c.fileAttr(0o444),
		Open: func(ctx context.Context, _ uint32) (_ synth.Source, err error) {
			r := &reader{group: c, form: f, consumer: c.store.Consumer(c.d, c.name)}
			if r.topic, err = c.store.Settings(ctx, c.d); err != nil {
				return nil, err
			}
			if r.settings, err = c.store.GroupSettings(ctx, c.d, c.name); err != nil {
				return nil, err
			}
			if f == plain {
				r.settings.Prefetch = new(uint32(1)) // each read is to acknowledge the message before, and not some time later
			}
			r.ctx, r.cancel = context.WithCancel(context.WithoutCancel(ctx))
			return r, nil
		},
	})
}

// A reader is an open `next` or `take`: a synth.Source. It keeps the settings that it was opened under.
//
// Messages are taken by a goroutine that outlives the read(2) that asked for them: an interrupted read must not lose what the
// leader has leased to it, and finds it with the next one.
type reader struct {
	group    group
	form     form
	topic    client.TopicSettings
	settings client.GroupSettings
	consumer *client.Consumer // that goroutine's while there is one

	ctx    context.Context // of the open file
	cancel context.CancelFunc

	held    taken              // and not given yet
	given   *client.TopicLease // by the last Next, for the following to acknowledge
	pending chan taken         // not nil while messages are being taken; holds one
	buf     []byte
}

type taken struct {
	messages []client.TopicDelivery
	at       time.Time
	err      error
}

// Next gives one message of `next`, and acknowledges the one before; of `take` all that were taken together.
func (r *reader) Next(ctx context.Context) ([]byte, error) {
	if r.given != nil {
		r.consumer.Done(*r.given)
		r.given = nil
	}
	// What came after an interrupted read and has been lying here for half of its lease is taken anew: the reader would not have the time for it.
	for len(r.held.messages) == 0 || time.Since(r.held.at) > max(*r.settings.Visibility/2, time.Millisecond) {
		if err := r.refill(ctx); err != nil {
			return nil, err
		}
	}
	if r.form == plain {
		r.given = &r.held.messages[0].ID
	}
	r.buf = r.buf[:0]
	for i := range r.held.messages {
		r.buf = r.appendDelivery(r.buf, &r.held.messages[i])
	}
	r.held = taken{}
	return r.buf, nil
}

func (r *reader) refill(ctx context.Context) error {
	if r.pending == nil {
		pending, unread := make(chan taken, 1), r.held.messages
		r.pending, r.held = pending, taken{}
		go func() {
			r.giveBack(r.ctx, unread)
			messages, err := r.consumer.Next(r.ctx, int(*r.settings.Prefetch))
			pending <- taken{messages, time.Now(), err}
		}()
	}
	select {
	case r.held = <-r.pending:
		r.pending = nil
		return r.held.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *reader) appendDelivery(dst []byte, d *client.TopicDelivery) []byte {
	switch r.form {
	case asJSON:
		dst = append(appendID(append(dst, `{"id":"`...), d.ID), `","deliveries":`...)
		dst = append(strconv.AppendUint(dst, uint64(d.Deliveries), 10), ',')
		return appendStored(dst, &d.Message, r.topic.Partitions > 1)
	case withID:
		dst = append(appendID(dst, d.ID), '\t')
	}
	return r.topic.Framing.Append(dst, &d.Message)
}

// giveBack lets others have messages that nobody has seen. Without success their visibility timeout does it.
func (r *reader) giveBack(ctx context.Context, unread []client.TopicDelivery) {
	ids := make([]client.TopicLease, len(unread))
	for i, d := range unread {
		ids[i] = d.ID
	}
	_ = r.group.store.Settle(ctx, r.group.d, r.group.name, client.TopicUnread, 0, ids...)
}

// Close ends the reader. Messages that were taken and not given to anybody go back; one that was given stays leased until its
// visibility timeout, for its reader may be at work on it.
func (r *reader) Close() {
	r.cancel()
	if r.pending != nil {
		r.held = <-r.pending
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), dc.OpTimeout)
	defer cancel()
	_, _ = r.consumer.Take(ctx, 0) // what is not acknowledged after all is delivered again
	r.giveBack(ctx, r.held.messages)
}
