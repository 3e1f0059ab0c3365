package etcd

import (
	"context"
	"fmt"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/internal/etcd/queuepb"
	"missingos/storage/command"
)

// A contender is one call of Lock or Campaign. Calls with the same lease share a key, also on different nodes. Each
// writes it, and one that fails removes it only if its own write is still the last.
type contender struct {
	queues
	place *queuepb.Place
	value []byte

	written   int64 // the revision at which it has entered
	removable bool  // no call has had the turn with this key before that
}

// take returns when the entry has its turn, with a revision at which it had. If it fails, it leaves the queue, unless
// another call with the same lease has come since or may have got the turn.
func (q queues) take(ctx context.Context, e *queuepb.Entry) (*queuepb.Place, int64, error) {
	c := &contender{queues: q, place: &queuepb.Place{Name: e.Name, Lease: e.Lease}, value: e.Value}
	lasting, stop := context.WithCancel(context.WithoutCancel(ctx))
	var revision int64
	ended := make(chan struct{})
	err := q.run(ctx, func(ctx context.Context) (err error) {
		defer close(ended)
		if err = c.enter(ctx, lasting); err == nil {
			revision, err = c.awaitTurn(ctx)
		}
		return err
	})
	if err == nil {
		stop()
		return c.place, revision, nil
	}
	q.s.cleanUp(lasting, stop, func() {
		<-ended
		c.withdraw(lasting)
	})
	return nil, 0, err
}

// enter writes the key. A write that is under way goes on until lasting ends, since withdraw needs its outcome.
func (c *contender) enter(ctx, lasting context.Context) error {
	p, keys := c.place, c.s.cfg.Keys
	if p.Lease == 0 {
		granted, err := keys.Grant(ctx, 0, defaultLeaseSeconds)
		if err != nil {
			return err
		}
		p.Lease = granted.Id
	}
	p.Key = fmt.Appendf(nil, "%s/%x", p.Name, p.Lease)
	for seen := new(command.KeyValue); ctx.Err() == nil; {
		write := []*command.KeyRequestOp{putAt(p, c.value)}
		if p.Rev = seen.CreateRevision; p.Rev != 0 {
			write = append(write, c.previous())
		}
		out, err := keys.TxnThroughOutage(lasting, &command.KeyTxnRequest{
			Compare: c.lastWrittenAt(seen.ModRevision), Success: write, Failure: []*command.KeyRequestOp{c.own()},
		})
		switch {
		case err != nil:
			return err
		case out.Succeeded && p.Rev == 0:
			p.Rev, c.written, c.removable = out.Revision, out.Revision, true
			return nil
		case out.Succeeded:
			c.written, c.removable = out.Revision, len(out.Responses[1].ResponseRange.Kvs) > 0
			return nil
		}
		seen = new(command.KeyValue)
		if found := out.Responses[0].ResponseRange.Kvs; len(found) > 0 {
			seen = found[0]
		}
	}
	return ctx.Err()
}

func (c *contender) lastWrittenAt(revision int64) []*command.KeyCompare {
	return []*command.KeyCompare{{Key: c.place.Key, Target: command.KeyCompare_TARGET_MOD, ModRevision: revision}}
}

func (c *contender) own() *command.KeyRequestOp {
	return &command.KeyRequestOp{RequestRange: &command.KeyRangeRequest{Key: c.place.Key, KeysOnly: true}}
}

// previous reads the key before its own.
func (c *contender) previous() *command.KeyRequestOp {
	r := oldestOf(c.place.Name)
	r.SortOrder, r.MaxCreateRevision, r.KeysOnly = command.KeyRangeRequest_SORT_ORDER_DESCEND, c.place.Rev-1, true
	return &command.KeyRequestOp{RequestRange: r}
}

// awaitTurn watches only the previous key and its own, so a release wakes one waiter.
func (c *contender) awaitTurn(ctx context.Context) (revision int64, _ error) {
	for {
		out, err := c.inQueue(ctx, c.previous(), c.own())
		if err != nil {
			return 0, err
		}
		ahead, own := out.Responses[0].ResponseRange.Kvs, out.Responses[1].ResponseRange.Kvs[0]
		if len(ahead) == 0 {
			if own.ModRevision != c.written { // the call that has written it must no longer remove it
				touch := putAt(c.place, nil)
				touch.RequestPut.IgnoreValue = true
				out, err = c.inQueue(ctx, touch)
			}
			return out.GetRevision(), err
		}
		if err := c.awaitChange(ctx, out.Revision, ahead[0].Key, c.place.Key); err != nil {
			return 0, err
		}
	}
}

func (c *contender) inQueue(ctx context.Context, ops ...*command.KeyRequestOp) (*command.KeyTxnResponse, error) {
	out, err := persist(ctx, func() (*command.KeyTxnResponse, error) { return c.whileQueued(ctx, c.place, ops...) })
	if err == nil && !out.Succeeded {
		err = errExpired
	}
	return out, err
}

// withdraw tries until there is a leader again. After any other failure the key goes with its lease.
func (c *contender) withdraw(ctx context.Context) {
	if !c.removable {
		return
	}
	remove := &command.KeyTxnRequest{
		Compare: c.lastWrittenAt(c.written),
		Success: []*command.KeyRequestOp{{RequestDeleteRange: &command.KeyDeleteRangeRequest{Key: c.place.Key}}},
	}
	_, _ = persist(ctx, func() (*command.KeyTxnResponse, error) { return c.s.cfg.Keys.Txn(ctx, remove) })
}

// cleanUp runs what a failed call has left to do, and waits up to dc.OpTimeout for it. After that it goes on as one of
// the user's calls, for as long as the node listens. stop ends ctx, which must end fn.
func (s *Server) cleanUp(ctx context.Context, stop func(), fn func()) {
	s.cleanups.Go(func() { defer stop(); fn() })
	if !retry.Sleep(ctx, dc.OpTimeout) {
		return
	}
	who, _ := dc.PrincipalOf(ctx)
	calls := s.calls.ShareOf(who.UID)
	// A node of 0.14 gives the turn without a write, so a late removal could take the key from a holder.
	if s.cfg.Formats.Check(dc.Format015) != nil || !calls.TryAcquire(1) {
		stop()
		return
	}
	s.cleanups.Go(func() {
		defer calls.Release(1)
		defer stop()
		for s.listeners.Load() > 0 && retry.Sleep(ctx, time.Second) {
		}
	})
}
