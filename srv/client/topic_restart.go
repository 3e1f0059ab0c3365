package client

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

// keptName is that of the kept deliveries in the handover.State.
const keptName = "topics/kept"

// A SavedConsumer is a [Consumer] for the next daemon.
type SavedConsumer struct {
	ID, Token uint64
	Holder    uint32        `json:",omitempty"`
	Repeated  bool          `json:",omitempty"`
	Done      []TopicLease  `json:",omitempty"`
	Held      *HeldDelivery `json:",omitempty"`
}

// A HeldDelivery is the message that a reader is working on.
type HeldDelivery struct {
	ID     TopicLease
	Lease  time.Duration // how long it was last leased for
	Unread bool          // it does not count as delivered yet
}

// A keptDelivery has a lease that outlasts a restart.
type keptDelivery struct {
	Consumer uint64
	Topic    Descriptor
	Group    string
	Held     HeldDelivery
}

// keptDeliveries are those that this daemon leaves, and those of the last that no consumer has claimed, by consumer.
type keptDeliveries struct {
	mu        sync.Mutex
	leaving   []keptDelivery
	unclaimed map[uint64]keptDelivery
}

// Suspend ends the consumer. It has the lease of held, which may be nil, last for dc.RestartHold, and sends the last
// acknowledgements. Those that it cannot send are saved.
func (c *Consumer) Suspend(ctx context.Context, held *HeldDelivery) SavedConsumer {
	if held != nil {
		k := keptDelivery{c.id, c.d, c.group, *held}
		_ = c.t.renew(ctx, k, max(held.Lease, dc.RestartHold)) // at worst the message is delivered again
		c.t.kept.mu.Lock()
		c.t.kept.leaving = append(c.t.kept.leaving, k)
		c.t.kept.mu.Unlock()
	}
	_, _ = c.Take(ctx, 0)
	return SavedConsumer{c.id, c.token, c.holder, c.repeated, c.done, held}
}

// Resume makes c the consumer that was suspended, and gives the message that it holds its whole lease again, as a new
// leader does. It must come before the first take. It fails only with dc.Unavailable, and may then be repeated.
func (c *Consumer) Resume(ctx context.Context, s SavedConsumer) error {
	c.id, c.token, c.holder, c.repeated, c.done = s.ID, s.Token, s.Holder, s.Repeated, s.Done
	if s.Held == nil {
		return nil
	}
	// The reader learns of a lease that has ended when it settles the message.
	err := c.t.renew(ctx, keptDelivery{c.id, c.d, c.group, *s.Held}, s.Held.Lease)
	if err != nil && dc.KindOf(err) == dc.Unavailable {
		return err
	}
	c.t.kept.mu.Lock()
	defer c.t.kept.mu.Unlock()
	delete(c.t.kept.unclaimed, c.id)
	return nil
}

// renew leases a message for a time from now. It counts as it did before.
func (t *Topics) renew(ctx context.Context, k keptDelivery, d time.Duration) error {
	if err := t.Settle(ctx, k.Topic, k.Group, TopicExtend, d, k.Held.ID); err != nil || !k.Held.Unread {
		return err
	}
	return t.Settle(ctx, k.Topic, k.Group, TopicNotReadYet, 0, k.Held.ID)
}

// Suspend extends the leases that were handed out, and tells the next daemon of the messages that suspended consumers
// hold. Without next it does nothing.
func (t *Topics) Suspend(ctx context.Context, next *handover.State) error {
	if next == nil {
		return nil
	}
	err := t.suspendHandedOut(ctx, next)
	t.kept.mu.Lock()
	defer t.kept.mu.Unlock()
	return errors.Join(err, handover.Put(next, keptName, t.kept.leaving))
}

// Resume must come before any consumer is resumed. It returns work for the background: when from is settled, the
// messages that no consumer has claimed are treated as if their readers had closed their files.
func (t *Topics) Resume(from *handover.State) func(context.Context) {
	t.resumeHandedOut(from)
	kept, _ := handover.Take[[]keptDelivery](from, keptName)
	t.kept.unclaimed = map[uint64]keptDelivery{}
	for _, k := range kept {
		t.kept.unclaimed[k.Consumer] = k
	}
	return func(ctx context.Context) {
		select {
		case <-from.Settled():
		case <-ctx.Done():
			return
		}
		t.kept.mu.Lock()
		unclaimed := slices.Collect(maps.Values(t.kept.unclaimed))
		t.kept.mu.Unlock()
		for _, k := range unclaimed {
			outcome, d := TopicExtend, k.Held.Lease
			if k.Held.Unread {
				outcome, d = TopicUnread, 0
			}
			_ = t.Settle(ctx, k.Topic, k.Group, outcome, d, k.Held.ID) // otherwise its lease runs out
		}
	}
}
