package client

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// KVRead is the result of a get. Its Revision is 0 if there is no row.
type KVRead struct {
	KVPair
	Dir bool
}

// An Outcome is the result or the error of one transaction of a batch.
type Outcome[R any] struct {
	Result R
	Err    error
}

// OneOutcome returns the outcomes of a batch of one.
func OneOutcome[R any](result R, err error) []Outcome[R] { return []Outcome[R]{{result, err}} }

// Txns runs the first of some transactions, in order and with one call, and returns at least one outcome. Those
// without an outcome have not run. txns must not be empty, and must fit into one command. A transaction over several
// groups or tables runs alone.
func (k *KV) Txns(ctx context.Context, t Descriptor, txns []KVTxn) []Outcome[KVTxnResult] {
	if !txns[0].inTable(t) {
		return OneOutcome(k.commit(ctx, t, txns[0]))
	}
	if err := k.c.cfg.Formats.Check(dc.Format012); err != nil {
		if txns[0].has(isGet) {
			return OneOutcome(KVTxnResult{}, dc.Wrap(err, "kv.txn get", t.Name))
		}
		return OneOutcome(k.Txn(ctx, t, txns[0]))
	}
	txns, readOnly := nextBatch(ctx, txns, KVTxn.readOnly)
	route := k.c.Mutate
	if readOnly {
		route = k.c.Query
	}
	var sent []*command.KVTxn
	send := func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*command.KVResult, error) {
		return c.Txns(ctx, &dcpb.KVTxnsRequest{
			Header: h, Table: t.ID, Txns: sent, TablePerm: tablePerm(ctx, t), ReadOnly: readOnly,
		})
	}
	var res *command.KVResult
	err := k.routed(ctx, t, func(l *kvLayout) (err error) {
		g := l.groupOf(txns[0].firstKey())
		sent = nil
		for i := 0; i < len(txns) && txns[i].inTable(t) && txns[i].inGroup(l, g); i++ {
			sent = append(sent, txns[i].command())
		}
		if len(sent) > 0 {
			res, err = kvCall(ctx, route, g, send)
		}
		return err
	})
	if err != nil {
		return slices.Repeat(OneOutcome(KVTxnResult{}, err), max(len(sent), 1))
	}
	if len(sent) == 0 {
		return OneOutcome(k.commit(ctx, t, txns[0]))
	}
	out := make([]Outcome[KVTxnResult], len(res.Txns))
	for i, r := range res.Txns {
		out[i].Result, out[i].Err = kvTxnResult(r), k.named(ctx, t, r.Refusal.Err())
	}
	return out
}

// nextBatch returns the transactions to send together, and whether they need no log entry. Read-only ones that follow
// a change share its entry. A fencing token is checked only in the log.
func nextBatch[T any](ctx context.Context, txns []T, readOnly func(T) bool) ([]T, bool) {
	txns = txns[:min(len(txns), dc.MaxConvoy)]
	n := 0
	for n < len(txns) && readOnly(txns[n]) {
		n++
	}
	if n == 0 || !dc.FenceOf(ctx).IsZero() {
		return txns, false
	}
	return txns[:n], true
}

func isGet(a KVAction) bool { return a.Get }

func (x KVTxn) has(action func(KVAction) bool) bool {
	return slices.ContainsFunc(x.Then, action) || slices.ContainsFunc(x.Else, action)
}

// readOnly excludes a transaction that only tests several rows: as in 0.11, that keeps splits from separating them.
func (x KVTxn) readOnly() bool {
	return !x.has(func(a KVAction) bool { return !a.Get }) && (len(x.If) < 2 || x.has(isGet))
}

func (x KVTxn) command() *command.KVTxn {
	c := &command.KVTxn{Then: actionCommands(x.Then), Otherwise: actionCommands(x.Else)}
	for _, y := range x.If {
		c.Conditions = append(c.Conditions, &command.KVCondition{
			Key: []byte(y.Key), Version: (*uint64)(y.Version), Absent: y.Absent, Present: y.Present, Value: y.Value,
		})
	}
	return c
}

func actionCommands(in []KVAction) []*command.KVAction {
	out := make([]*command.KVAction, len(in))
	for i, a := range in {
		o := &command.KVAction{Key: []byte(a.Key)}
		switch {
		case a.Get:
			o.Act = &command.KVAction_Get{Get: true}
		case a.Delete:
			o.Act = &command.KVAction_Delete{Delete: true}
		case a.Add != nil:
			o.Act = &command.KVAction_Add{Add: *a.Add}
		case a.Append != nil:
			o.Act = &command.KVAction_Append{Append: a.Append}
		default:
			o.Act = &command.KVAction_Put{Put: a.Put}
		}
		out[i] = o
	}
	return out
}

func kvTxnResult(r *command.KVResult) KVTxnResult {
	res := KVTxnResult{Succeeded: r.Succeeded, Revision: dc.Revision(r.Revision)}
	for _, v := range r.Values {
		res.Values = append(res.Values, KVPair{Key: string(v.Key), Value: v.Value})
	}
	for _, v := range r.Reads {
		pair := KVPair{Key: string(v.Key), Value: v.Value, Revision: dc.Revision(v.Version)}
		res.Reads = append(res.Reads, KVRead{pair, v.Dir})
	}
	return res
}
