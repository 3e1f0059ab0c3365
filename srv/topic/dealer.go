package topic

import (
	"container/list"
	"context"
	"errors"
	"time"

	"missingos/srv/dc"
	"missingos/srv/topic/queue"
	"missingos/storage"
	"missingos/storage/command"
)

const (
	dealerIdle = 30 * time.Second // without a request or anything to wait for, until it ends
	// turnWait is how long a message is left for a reader that was woken for it; then the next is woken too, for the first may have died.
	turnWait = 100 * time.Millisecond
)

// A dealer serves one consumer group.
type dealer struct {
	t     *term
	topic uint64
	name  string
	bell  bell
	queue *queue.Queue // its goroutine's

	// Guarded by term.mu.
	requests []*request
	line     list.List // of *waiter, longest waiting first
	woken    int       // readers that were woken and have not come yet, about
	wokenAt  time.Time
	usedAt   time.Time // a change of the topic wakes the dispatcher too, but is no use of it
}

// A request is played in a round, and answered when that is committed.
type request struct {
	play   func(*queue.Round) error
	gone   <-chan struct{} // closed when its caller has given up
	err    error
	answer chan error
}

// A waiter is a reader in line.
type waiter struct {
	who  *queue.Reader
	bell bell
}

// withDealer calls fn under mu with the dealer of a consumer group, and has that look at what has changed.
func (t *term) withDealer(topic uint64, name string, fn func(*dealer)) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended {
		return notLeading(t.replica.Group())
	}
	d := t.dealers[topic][name]
	if d == nil {
		if t.dealers[topic] == nil {
			t.dealers[topic] = map[string]*dealer{}
		}
		d = &dealer{t: t, topic: topic, name: name, bell: newBell(), queue: queue.New(t.replica.Group(), topic, name)}
		t.dealers[topic][name] = d
		t.start(d.run)
	}
	fn(d)
	d.usedAt = time.Now()
	d.bell.ring()
	return nil
}

// ask has play called in a consumer group's next round, and blocks until that is committed. After an error
// play may still be running.
func (t *term) ask(ctx context.Context, topic uint64, name string, play func(*queue.Round) error) error {
	r := &request{play: play, gone: ctx.Done(), answer: make(chan error, 1)}
	err := t.withDealer(topic, name, func(d *dealer) { d.requests = append(d.requests, r) })
	if err != nil {
		return err
	}
	select {
	case err := <-r.answer:
		return err
	case <-ctx.Done():
		return dc.Wrap(ctx.Err(), "", "")
	case <-t.over:
		return dc.Errorf(dc.Unavailable, "", "", "the leader of group %s has changed; the outcome is unknown", t.replica.Group())
	}
}

func (d *dealer) run(ctx context.Context) {
	for ctx.Err() == nil {
		wait, err := d.round(ctx)
		idle := dealerIdle
		switch {
		case errors.Is(err, dc.NotFound):
			wait, idle = never, 0
		case err != nil:
			wait = retryAfter
		}
		if wait < never {
			d.bell.wait(ctx, wait)
		} else if d.rest(ctx, idle) {
			return
		}
	}
}

// rest waits for the bell; true if nobody has needed the dealer for idle, which is then forgotten.
func (d *dealer) rest(ctx context.Context, idle time.Duration) (retired bool) {
	for {
		again, retired := d.retire(idle)
		if retired {
			return true
		}
		select {
		case <-d.bell:
			return false
		case <-ctx.Done():
			return false
		case <-time.After(again):
		}
	}
}

// retire forgets the dealer if it has been unused for idle, or else tells when to try again.
func (d *dealer) retire(idle time.Duration) (again time.Duration, retired bool) {
	d.t.mu.Lock()
	defer d.t.mu.Unlock()
	if len(d.requests) > 0 || d.line.Len() > 0 || len(d.bell) > 0 {
		return dealerIdle, false
	}
	if left := idle - time.Since(d.usedAt); left > 0 {
		return left, false
	}
	if delete(d.t.dealers[d.topic], d.name); len(d.t.dealers[d.topic]) == 0 {
		delete(d.t.dealers, d.topic)
	}
	return 0, true
}

// round plays and commits one, and tells when the next is due without a request.
func (d *dealer) round(ctx context.Context) (time.Duration, error) {
	d.t.mu.Lock()
	requests, waiting := d.requests, d.line.Len()+d.woken
	d.requests, d.woken = nil, max(0, d.woken-len(requests))
	d.t.mu.Unlock()
	var deal *command.TopicDeal
	err := d.t.replica.Local(func(rd storage.Reader) error {
		round, err := d.queue.Begin(rd, time.Now())
		if err != nil {
			return err
		}
		round.Backlogs = d.t.cfg.Formats.Check(dc.Format013) == nil
		round.Statistics = d.t.cfg.Formats.Check(dc.Format016) == nil
		requests = d.play(round, requests)
		deal, err = round.End(waiting)
		return err
	})
	if deal != nil || len(requests) > 0 {
		err = d.commit(ctx, deal, err)
	}
	for _, r := range requests {
		if err != nil {
			r.err = err
		}
		r.answer <- r.err
	}
	if err != nil {
		d.queue.Forget()
	}
	return d.callReaders(err), err
}

// play gives the requests that it has played; those that the round has no room for come first in the next.
func (d *dealer) play(round *queue.Round, requests []*request) []*request {
	for i, r := range requests {
		if round.Full() {
			d.t.mu.Lock()
			defer d.t.mu.Unlock()
			d.requests = append(requests[i:], d.requests...)
			d.bell.ring()
			return requests[:i]
		}
		select {
		case <-r.gone:
			r.err = dc.Unavailable
		default:
			r.err = r.play(round)
		}
	}
	return requests
}

// commit makes what a round has found true: by its command, or else by confirming that this node still leads.
func (d *dealer) commit(ctx context.Context, deal *command.TopicDeal, found error) error {
	if deal == nil {
		ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
		defer cancel()
		return unknownIfCut(d.t.replica.View(ctx, func(storage.Reader) error { return found }))
	}
	_, err := d.t.decide(ctx, &command.TopicCommand{Topic: d.topic, Op: &command.TopicCommand_Deal{Deal: deal}})
	return unknownIfCut(err)
}

// unknownIfCut has callers ask again when a seek, or the end of the term, has come in between.
func unknownIfCut(err error) error {
	if errors.Is(err, dc.Conflict) || errors.Is(err, dc.Interrupted) {
		return dc.Errorf(dc.Unavailable, "", "", "%v", err)
	}
	return err
}

// callReaders wakes as many as there are messages for, and after an error all, to hear of it.
func (d *dealer) callReaders(err error) (wait time.Duration) {
	d.t.mu.Lock()
	defer d.t.mu.Unlock()
	if time.Since(d.wokenAt) >= turnWait {
		d.woken = 0
	}
	if err != nil {
		d.wakeLocked(d.line.Len())
	}
	d.wakeLocked(d.queue.Ready() - d.woken)
	wait = never
	if at, ok := d.queue.Due(); ok {
		wait = time.Until(at)
	}
	if d.queue.Ready() > 0 && d.line.Len() > 0 {
		wait = min(wait, turnWait)
	}
	return wait
}

func (d *dealer) wakeLocked(n int) {
	for ; n > 0 && d.line.Len() > 0; n-- {
		d.line.Remove(d.line.Front()).(*waiter).bell.ring()
		d.usedAt = time.Now()
		if d.woken++; d.woken == 1 {
			d.wokenAt = time.Now()
		}
	}
}
