package kv

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// A hold delays a table's transactions over several groups, so that a read finds a moment without any. It only ensures
// progress: readers check their views, so a hold may end or be lost at any time.
//
// Holds have a queue of their own, which a transaction enters when it has its rows. In the queue of rows, a hold would
// wait for all transactions that compete for one row.

// drainTime is how long a hold waits for the transactions in progress.
const drainTime = dc.MaxKVHold / 2

// Hold holds a table until the stream ends, and sends its count of commits.
func (s *Service) Hold(r *dcpb.KVHoldRequest, out grpc.ServerStreamingServer[dcpb.KVHoldReply]) error {
	const op = "kv.scan"
	ctx, cancel := context.WithTimeout(out.Context(), dc.MaxKVHold)
	defer cancel()
	leading, _, err := s.admit(op, r.Header)
	if err != nil {
		return err
	}
	if _, err := s.tablePerm(ctx, r.Header, r.Table, nil); err != nil {
		return err
	}
	t, err := s.termOf(leading.Group())
	if err != nil {
		return err
	}
	defer t.hold(ctx, r.Table)()
	reply := &dcpb.KVHoldReply{}
	if err := t.local(r.Table, func(_ kv.Rows, open *kv.Table) { reply.Commits = open.Record.Commits }); err != nil {
		return err
	}
	if err = out.Send(reply); err == nil {
		<-ctx.Done()
	}
	return err
}

// hold returns when the table's transactions in progress have finished, or have had their time. Later ones wait until
// release is called, which may be repeated, or for dc.MaxKVHold.
func (t *term) hold(ctx context.Context, table uint64) (release func()) {
	w := t.holds.enter(holding, wholeTable(table))
	limit := time.AfterFunc(dc.MaxKVHold, w.leave)
	ctx, cancel := context.WithTimeout(ctx, drainTime)
	defer cancel()
	var open []*command.KVIntent
	pending := func(rd kv.Rows, _ *kv.Table) {
		open = append(kv.Pending(rd, table, anyKey), kv.Renaming(rd, table, anyKey)...)
	}
	if t.awaitAhead(ctx, w) == nil && t.local(table, pending) == nil {
		isStuck := func(intent *command.KVIntent) bool { return intent.MadeMs < t.in(-dc.MaxKVHold) }
		_ = t.awaitIntents(ctx, table, slices.DeleteFunc(open, isStuck)) // the reader's view shows what is left
	}
	return func() {
		limit.Stop()
		w.leave()
	}
}

// passHolds waits for the earlier holds of the tables of some rows. Later ones wait for done. prepare is nil for a
// KVDecide or a KVLend.
func (t *term) passHolds(ctx context.Context, prepare *command.KVPrepare, rows rowSet) (done func(), err error) {
	w := t.holds.enter(deciding, rows)
	if prepare != nil && len(w.ahead) > 0 {
		err = t.finishCarried(ctx, prepare)
	}
	if err == nil {
		err = t.awaitAhead(ctx, w)
	}
	if err != nil {
		w.leave()
		return nil, err
	}
	return w.leave, nil
}
