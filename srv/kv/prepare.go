package kv

import (
	"cmp"
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// A participant of a transaction over several groups (docs/design/commit.md).

const (
	// resolveAfter is how long a participant waits for an outcome before it asks, and between its questions.
	resolveAfter = 500 * time.Millisecond
	// resolveTimeout bounds how long a coordinator without a leader delays the next question to the others.
	resolveTimeout = 3 * time.Second
)

// carryCommit is Carry for the commands of two-phase commit.
func (s *Service) carryCommit(ctx context.Context, h *dcpb.Header, c *command.KVCommand) (*command.KVResult, error) {
	if err := s.cfg.Formats.Check(dc.Format012); err != nil { // the sender has seen the gate open, and tries again
		return nil, dc.Errorf(dc.Unavailable, opTxn, "", "%v", err)
	}
	t, err := s.termOf(dc.GroupID(h.GetGroup()))
	switch {
	case err != nil:
		return nil, err
	case c.GetResolve() != nil:
		return t.resolve(ctx, c.GetResolve().Ids)
	case c.GetFinish() != nil:
		return t.do(ctx, c.GetFinish())
	}
	return t.prepare(ctx, h, proto.CloneOf(c.GetPrepare()))
}

func (t *term) prepare(ctx context.Context, h *dcpb.Header, c *command.KVPrepare) (*command.KVResult, error) {
	if err := checkParts(t.r.Group(), c.Parts); err != nil {
		return nil, err
	}
	id := rpc.RequestID(h)
	id.Fence = dc.Fence{Lock: string(c.Fence.GetLock()), Token: c.Fence.GetToken()}
	res, err := t.newProposal(id, c).run(ctx)
	t.orphans.add(0, t.in(resolveAfter)) // a replica that is rebuilt meanwhile gets no event
	return res, err
}

func (t *term) hasPrepared(c *command.KVPrepare) (has bool) {
	first := c.Parts[0].Txn
	_ = t.r.Local(func(rd storage.Reader) error { // the proposal reports a failure
		has = slices.Equal(kv.LockedBy(rd, first.Table, kv.TxnKeys(first)[0]), c.Id)
		return nil
	})
	return has
}

// awaitTurn queues a prepare. One that has to wait first finishes the transactions that it has brought along, since
// those ahead of it may be waiting for them.
func (t *term) awaitTurn(ctx context.Context, c *command.KVPrepare, rows rowSet) (release func(), err error) {
	w := t.queue.enter(preparing, rows)
	w.ignored = [][]byte{c.Id}
	for _, o := range c.Finish {
		w.ignored = append(w.ignored, o.Id)
	}
	if blocker, err := t.blocker(w); err == nil && blocker == nil && len(w.ahead) == 0 {
		return w.leave, nil
	}
	if err := t.finishCarried(ctx, c); err != nil {
		w.leave()
		return nil, err
	}
	return t.await(ctx, w)
}

// finishCarried finishes the transactions that a prepare has brought along, in a command of their own.
func (t *term) finishCarried(ctx context.Context, c *command.KVPrepare) (err error) {
	if len(c.Finish) > 0 {
		_, err = t.do(ctx, &command.KVFinish{Outcomes: c.Finish})
		c.Finish = nil
	}
	return err
}

// resolveOld asks the coordinators about the transactions that have been prepared for long, and finishes them.
func (t *term) resolveOld(ctx context.Context, _ uint64) (againMs int64, err error) {
	var intents []*command.KVIntent
	err = t.r.Local(func(rd storage.Reader) error {
		intents = kv.Prepared(rd)
		t.queue.locks.CompareAndSwap(unknownLocks, int64(len(intents)))
		return nil
	})
	if err != nil || len(intents) == 0 {
		return 0, err
	}
	old := map[uint64][][]byte{} // by coordinator
	for _, intent := range intents {
		if intent.MadeMs <= t.in(-resolveAfter) {
			old[intent.Coordinator] = append(old[intent.Coordinator], intent.Id)
		}
	}
	var all errgroup.Group
	for g, ids := range old {
		all.Go(func() error {
			brief, cancel := context.WithTimeout(ctx, resolveTimeout)
			defer cancel()
			res, err := t.carry(brief, g, &command.KVResolve{Ids: ids})
			for outcomes := range slices.Chunk(res.GetOutcomes(), finishAtOnce) {
				_, failed := t.do(ctx, &command.KVFinish{Outcomes: outcomes})
				err = cmp.Or(err, failed)
			}
			return err
		})
	}
	if err = all.Wait(); err != nil {
		t.orphans.add(0, t.in(resolveAfter)) // sooner than a failed task is retried, since rows are locked
	}
	return t.in(resolveAfter), err
}
