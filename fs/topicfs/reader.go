package topicfs

import (
	"context"
	"strconv"
	"sync"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/suspend"
)

// pollWait is how long a non-blocking read waits for the leader.
const pollWait = 50 * time.Millisecond

// A form is how a file shows deliveries.
type form int

const (
	plain      form = iota // next: the message alone; reading on acknowledges it
	withID                 // take
	asJSON                 // take.json
	withHeader             // .dc/consume: a line that describes the message, then the message
)

// single tells whether a reader holds one message at a time, and settles it without an id.
func (f form) single() bool { return f == plain || f == withHeader }

// A readerFile is a file from which a consumer group's messages are read.
type readerFile struct {
	group
	file string
	form form
}

func (f readerFile) Key() string { return f.key + "/" + f.file }

func (f readerFile) Attr(context.Context) (synth.Attr, error) { return f.fileAttr(0o444), nil }

func (f readerFile) Open(ctx context.Context, _ uint32) (synth.Handle, error) {
	r, err := f.openReader(ctx, f.form)
	if err != nil {
		return nil, err
	}
	return r, nil
}

// A reader is an open readerFile. It keeps the settings that it was opened under.
//
// Messages are taken by a goroutine that outlives the read(2) that asked for them: an interrupted read must not lose
// what the leader has leased to it, and finds it with the next one. leases.go has what happens between reads.
type reader struct {
	commands *synth.SavedLines // of a consumeHandle, on their way through a restart

	group    group
	form     form
	topic    client.TopicSettings
	settings client.GroupSettings
	holder   uint32 // marks the leases of a task; 0 for others

	ctx    context.Context // of the open file
	cancel context.CancelFunc

	// Guarded by calling; while pending is not nil the last two are the goroutine's that takes messages.
	calling  turn
	pending  chan error // holds one
	consumer *client.Consumer
	lostAcks int // in a row

	reporting turn // held while the leader is told what was and was not read

	mu         sync.Mutex
	timers     *suspend.Timers        // of the task that has opened it; nil for others
	queue      []client.TopicDelivery // leased, and not begun
	takenAt    time.Time
	first      client.TopicLease // of those taken then, while the leader counts it as delivered
	current    client.TopicLease // the message that was begun last
	buf, rest  []byte            // its text, and what is not read of that
	unread     bool              // it goes back unless the reader finishes it
	polledPast client.TopicLease // the last message behind which a poll has found none
	unsettled  bool              // it was read to its end, and its reader may still settle it
	extended   time.Duration     // what its reader has last extended its lease by; 0: the visibility timeout
	read       []client.TopicLease
	expiry     *time.Timer // runs giveBackOld
	report     *time.Timer // runs reportRead
	stall      *time.Timer // runs reportStall
}

var (
	_ synth.Reader   = (*reader)(nil)
	_ synth.Streamer = (*reader)(nil)
)

func (c group) openReader(ctx context.Context, f form) (r *reader, err error) {
	if saved, resumed, err := synth.Resumed[savedReader](ctx); err != nil {
		return nil, err
	} else if resumed {
		return c.resumeReader(ctx, f, saved)
	}
	if c, err = c.findGroup(ctx, c.name); err != nil {
		return nil, err
	}
	if err := c.mayTake(ctx); err != nil {
		return nil, err
	}
	topic, err := c.topicSettings(ctx)
	if err != nil {
		return nil, err
	}
	r = c.newReader(ctx, f, topic)
	if timers := synth.TaskTimers(ctx); timers != nil {
		r.holder = timers.Holder
		r.consumer.SetHolder(r.holder)
		r.joinTask(timers)
	}
	return r, nil
}

func (c group) newReader(ctx context.Context, f form, topic client.TopicSettings) *reader {
	r := &reader{
		settings: c.settings, topic: topic,
		group: c, form: f, consumer: c.store.Consumer(c.d, c.name), calling: make(turn, 1), reporting: make(turn, 1),
	}
	if r.consumer.Prefetch = !f.single(); f.single() {
		r.settings.Prefetch = new(uint32(1)) // each read is to acknowledge the message before, and not some time later
		r.consumer.LateAcks = r.noteAcks
	} else {
		r.consumer.HandsOut(*r.settings.Visibility)
	}
	r.ctx, r.cancel = context.WithCancel(context.WithoutCancel(ctx))
	return r
}

func (r *reader) Stream() bool { return true }

// Read gives at most one message of `next`, and of `take` as many whole ones as are leased and fit.
func (r *reader) Read(ctx context.Context, dst []byte, _ int64) (int, error) {
	wait := ctx
	if synth.NonBlocking(ctx) {
		var cancel context.CancelFunc
		wait, cancel = context.WithTimeout(ctx, pollWait)
		defer cancel()
	}
	n, err := r.await(wait, dst)
	if err != nil && err == wait.Err() && ctx.Err() == nil {
		return 0, dc.Again
	}
	return n, err
}

func (r *reader) await(ctx context.Context, dst []byte) (int, error) {
	if err := r.calling.take(ctx); err != nil {
		return 0, err
	}
	defer r.calling.give()
	for len(dst) > 0 && r.ctx.Err() == nil {
		if r.pending == nil && !r.ackBeforeTaken() {
			if n := r.copyOut(dst); n > 0 {
				return n, nil
			}
			r.refill()
		}
		select {
		case err := <-r.pending:
			if r.pending = nil; err != nil && r.ctx.Err() == nil {
				return 0, err
			}
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
	return 0, nil
}

// copyOut gives what is there. It cuts a message only if that is alone in dst, so that a buffered reader does not sit
// on the beginning of one while it works on those before.
func (r *reader) copyOut(dst []byte) (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.rest) > 0 {
		return r.copyCurrentLocked(dst)
	}
	if time.Since(r.takenAt) > r.freshFor() {
		return 0
	}
	for len(r.queue) > 0 && n < len(dst) {
		d := &r.queue[0]
		r.buf = r.appendDelivery(r.buf[:0], d)
		if n > 0 && (len(r.buf) > len(dst)-n || r.atRisk(d)) {
			break
		}
		r.queue, r.current, r.rest, r.unread, r.extended = r.queue[1:], d.ID, r.buf, true, 0
		n += r.copyCurrentLocked(dst[n:])
	}
	return n
}

// atRisk tells whether a message may be on its way to the dead letters. Such a one is given only at the beginning of a
// read. Otherwise it could die in the buffer of a program that crashes on a message before it.
func (r *reader) atRisk(d *client.TopicDelivery) bool {
	limit := *r.settings.MaxDeliveries
	return limit > 0 && d.Deliveries >= min(limit, 2)
}

func (r *reader) copyCurrentLocked(dst []byte) int {
	n := copy(dst, r.rest)
	if r.rest = r.rest[n:]; len(r.rest) > 0 {
		return n
	}
	r.unsettled = r.form.single()
	if r.unread && r.form != withHeader {
		r.unread = false
		r.noteReadLocked()
	}
	return n
}

// refill acknowledges the message before, gives back those that have waited too long, and begins to take others.
func (r *reader) refill() {
	r.mu.Lock()
	if r.unsettled && r.form == plain {
		r.consumer.Done(r.current)
	}
	r.unsettled = false
	old := r.takeUnreadLocked()
	r.mu.Unlock()
	r.begin(func() error {
		r.tell(client.TopicUnread, old)
		messages, err := r.consumer.Next(r.ctx, int(*r.settings.Prefetch))
		if err == nil {
			r.hold(messages)
			err = r.checkProgress()
		}
		return err
	})
}

// begin makes call the one that is pending.
func (r *reader) begin(call func() error) {
	pending := make(chan error, 1)
	r.pending = pending
	go func() { pending <- call() }()
}

func (r *reader) appendDelivery(dst []byte, d *client.TopicDelivery) []byte {
	switch r.form {
	case asJSON:
		dst = append(appendID(append(dst, `{"id":"`...), d.ID), `","deliveries":`...)
		dst = append(strconv.AppendUint(dst, uint64(d.Deliveries), 10), ',')
		return appendStored(dst, &d.Message, r.topic.Partitions > 1)
	case withID:
		dst = append(appendID(dst, d.ID), '\t')
	case withHeader:
		dst = r.appendHeader(dst, d)
	}
	return r.topic.Framing.Append(dst, &d.Message)
}

func (r *reader) Release() { synth.Report(r.ctx, r.end()) }

// end sends the last acknowledgement, and gives back the messages that were not read to their end. One that was stays
// leased until its visibility timeout, because its reader may be working on it. Reads find the end of the file from now
// on. It may be repeated.
func (r *reader) end() error {
	r.stopTaking()
	defer r.calling.give()
	r.endLeases()
	_, err := r.consumer.Take(context.WithoutCancel(r.ctx), 0)
	return err
}

// stopTaking returns with the turn of calling.
func (r *reader) stopTaking() {
	r.cancel()
	_ = r.calling.take(context.Background()) // fails only when ctx ends
	if r.pending != nil {
		<-r.pending
		r.pending = nil
	}
}
