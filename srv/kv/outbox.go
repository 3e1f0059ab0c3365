package kv

import (
	"context"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

const (
	// finishDelay is how long an outcome waits for a prepare to the same group, which takes it along for free.
	finishDelay = time.Millisecond
	// piggybackTimeout is when it is sent by itself all the same, since that prepare may be held up.
	piggybackTimeout = 25 * time.Millisecond
	finishAtOnce     = 64 // outcomes in one command

	// forgetAfter is how long the deletion of a stored outcome waits for a decision to take it along.
	forgetAfter  = time.Second
	forgetAtOnce = 256
)

// An outbox has the outcomes that a coordinator still has to tell participants. To lose it is safe: the next leader
// finds the commits in the group's state, and participants ask about the rest.
type outbox struct {
	wake chan struct{} // holds a token when unserved has grown

	mu       sync.Mutex
	running  map[string]rowSet     // the attempts in progress, by id
	pending  map[uint64][]delivery // by participant, while it has a sender or is unserved
	unserved []uint64
	finished [][]byte // ids of the stored outcomes that all participants have
}

type delivery struct {
	outcome *command.KVOutcome
	rows    rowSet // of the transaction, if this leader has run it
	left    *int   // how many participants lack it
	due     time.Time
	taken   bool // by a prepare
}

func newOutbox() *outbox {
	return &outbox{wake: make(chan struct{}, 1), running: map[string]rowSet{}, pending: map[uint64][]delivery{}}
}

func (b *outbox) begin(id []byte, rows rowSet) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.running[string(id)] = rows
}

func (b *outbox) end(id []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.running, string(id))
}

func (b *outbox) isRunning(id []byte) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	_, running := b.running[string(id)]
	return running
}

// add does not block.
func (b *outbox) add(o *command.KVOutcome) {
	b.mu.Lock()
	defer b.mu.Unlock()
	d := delivery{outcome: o, left: new(len(o.Participants)), due: time.Now().Add(finishDelay)}
	d.rows = b.running[string(o.Id)]
	for _, g := range o.Participants {
		if _, served := b.pending[g]; !served {
			b.unserved = append(b.unserved, g)
			chans.Wake(b.wake)
		}
		b.pending[g] = append(b.pending[g], d)
	}
}

// piggyback returns outcomes for a prepare to take along: those that no other has taken, and those that it would
// otherwise wait for.
func (b *outbox) piggyback(g uint64, rows rowSet) (outcomes []*command.KVOutcome) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i := 0; i < len(b.pending[g]) && len(outcomes) < finishAtOnce; i++ {
		d := &b.pending[g][i]
		if d.taken && !rows.overlaps(d.rows) {
			continue
		}
		if outcomes = append(outcomes, d.outcome); !d.taken {
			d.due, d.taken = time.Now().Add(piggybackTimeout), true
		}
	}
	return outcomes
}

// due returns the outcomes to send now. If more is false, none is pending and the sender must end.
func (b *outbox) due(g uint64) (outcomes []*command.KVOutcome, more bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	for _, d := range b.pending[g] {
		if !d.due.After(now) && len(outcomes) < finishAtOnce {
			outcomes = append(outcomes, d.outcome)
		}
	}
	if more = len(b.pending[g]) > 0; !more {
		delete(b.pending, g)
	}
	return outcomes, more
}

// remove drops some of a group's outcomes, and returns the ids of the commits that no participant lacks any more.
func (b *outbox) remove(g uint64, gone func(*command.KVOutcome) bool) (finished [][]byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	pending, served := b.pending[g]
	if !served {
		return nil
	}
	b.pending[g] = slices.DeleteFunc(pending, func(d delivery) bool {
		if !gone(d.outcome) {
			return false
		}
		if *d.left--; *d.left == 0 && d.outcome.Revision != 0 {
			finished = append(finished, d.outcome.Id)
		}
		return true
	})
	return finished
}

func (b *outbox) takeFinished() (ids [][]byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := min(len(b.finished), forgetAtOnce)
	ids, b.finished = b.finished[:n:n], b.finished[n:]
	return ids
}

// runOutbox runs a sender for each participant with pending outcomes, so that one without a leader delays no other.
func (t *term) runOutbox(ctx context.Context) {
	var senders sync.WaitGroup
	defer senders.Wait()
	for {
		select {
		case <-t.outbox.wake:
		case <-ctx.Done():
			return
		}
		t.outbox.mu.Lock()
		for _, g := range t.outbox.unserved {
			senders.Go(func() { t.sendOutcomes(ctx, g) })
		}
		t.outbox.unserved = nil
		t.outbox.mu.Unlock()
	}
}

func (t *term) sendOutcomes(ctx context.Context, g uint64) {
	const what = "send the outcomes of transactions to another group"
	defer t.reportWork(ctx, g, what, nil)
	for ctx.Err() == nil {
		outcomes, more := t.outbox.due(g)
		if !more {
			return
		}
		if len(outcomes) == 0 {
			retry.Sleep(ctx, finishDelay)
		} else if _, err := t.carry(ctx, g, &command.KVFinish{Outcomes: outcomes}); err == nil {
			t.reportWork(ctx, g, what, nil)
			t.delivered(g, outcomes)
		} else { // aborts would pile up without a bound
			t.reportWork(ctx, g, what, err)
			t.outbox.remove(g, func(o *command.KVOutcome) bool { return o.Revision == 0 })
			retry.Sleep(ctx, resolveAfter)
		}
	}
}

// delivered notes that a participant has durably finished some transactions.
func (t *term) delivered(g uint64, outcomes []*command.KVOutcome) {
	t.forgetLater(t.outbox.remove(g, func(o *command.KVOutcome) bool { return slices.Contains(outcomes, o) }))
}

func (t *term) forgetLater(ids [][]byte) {
	if len(ids) == 0 {
		return
	}
	t.outbox.mu.Lock()
	t.outbox.finished = append(t.outbox.finished, ids...)
	t.outbox.mu.Unlock()
	t.forgets.add(0, t.in(forgetAfter))
}

func (t *term) forgetFinished(ctx context.Context, _ uint64) (againMs int64, err error) {
	ids := t.outbox.takeFinished()
	if len(ids) == 0 {
		return 0, nil
	}
	if _, err := t.do(ctx, &command.KVResolve{Forget: ids}); err != nil {
		t.forgetLater(ids)
		return 0, err
	}
	if len(ids) == forgetAtOnce {
		againMs = t.r.Clock()
	}
	return againMs, nil
}

// inherit adds the commits that an earlier leader has left.
func (b *outbox) inherit(rd storage.Reader) {
	for _, o := range kv.Outcomes(rd) {
		b.add(o)
	}
}
