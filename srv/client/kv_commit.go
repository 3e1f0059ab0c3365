package client

import (
	"cmp"
	"context"
	"iter"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// A transaction over several groups or tables is sent in parts, one for each table in each group. The group with the
// highest id coordinates it (docs/design/commit.md).

// rows yields the table and the key of each condition and action.
func (x KVTxn) rows() iter.Seq2[*Descriptor, string] {
	return func(yield func(*Descriptor, string) bool) {
		for _, c := range x.If {
			if !yield(c.Table, c.Key) {
				return
			}
		}
		for _, branch := range [...][]KVAction{x.Then, x.Else} {
			for _, a := range branch {
				if !yield(a.Table, a.Key) {
					return
				}
			}
		}
	}
}

func (x KVTxn) inTable(t Descriptor) bool {
	for other := range x.rows() {
		if other != nil && other.ID != t.ID {
			return false
		}
	}
	return true
}

// inGroup is for a transaction on one table, whose layout is l.
func (x KVTxn) inGroup(l *kvLayout, g dc.GroupID) bool {
	for _, key := range x.rows() {
		if l.groupOf(key) != g {
			return false
		}
	}
	return true
}

// commit runs a transaction on any rows. The coordinator records a dc.WrongEpoch of any part as the request's result,
// so the transaction can then be divided again and sent under a new id.
func (k *KV) commit(ctx context.Context, t Descriptor, x KVTxn) (KVTxnResult, error) {
	if err := k.c.cfg.Formats.Check(dc.Format012); err != nil {
		return KVTxnResult{}, dc.Wrap(err, "kv.txn over several tables", t.Name)
	}
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	// A retry that ran into the deadline would leave the outcome unknown, and hide the reason of the refusals.
	deadline, _ := ctx.Deadline()
	retries, stop := context.WithTimeout(ctx, time.Until(deadline)*7/8)
	defer stop()
	var refusal error
	var wrong map[uint64]*kvLayout
	for d := (detour{}); ; {
		plan, err := k.planTxn(retries, t, x, wrong)
		if refusal != nil && retries.Err() != nil {
			err = d.again(retries, refusal)
		}
		if err != nil {
			return KVTxnResult{}, err
		}
		res, err := k.sendParts(ctx, plan)
		if err == nil {
			return plan.result(x, res), nil
		}
		if wrongEpoch(err) {
			refusal, wrong = err, plan.layouts
			err = d.again(retries, refusal)
		}
		if err != nil {
			return KVTxnResult{}, err
		}
	}
}

// A txnPlan is a transaction divided by the layouts that its tables were last known to have.
type txnPlan struct {
	table   Descriptor // of the rows that name none
	layouts map[uint64]*kvLayout
	parts   []*txnPart
}

type txnPart struct {
	KVTxn
	table  Descriptor
	group  dc.GroupID
	unread KVTxnResult // see result
}

// planTxn divides x. wrong has the layouts of an attempt that was refused, by table.
func (k *KV) planTxn(ctx context.Context, t Descriptor, x KVTxn, wrong map[uint64]*kvLayout) (*txnPlan, error) {
	p := &txnPlan{table: t, layouts: map[uint64]*kvLayout{}}
	for table := range x.rows() {
		if table = cmp.Or(table, &t); p.layouts[table.ID] != nil {
			continue
		}
		l, err := k.layout(ctx, *table, wrong[table.ID])
		if err != nil {
			return nil, k.named(ctx, *table, err)
		}
		p.layouts[table.ID] = l
	}
	for _, c := range x.If {
		part := p.partOf(c.Table, c.Key)
		part.If = append(part.If, c)
	}
	for _, a := range x.Then {
		part := p.partOf(a.Table, a.Key)
		part.Then = append(part.Then, a)
	}
	for _, a := range x.Else {
		part := p.partOf(a.Table, a.Key)
		part.Else = append(part.Else, a)
	}
	return p, nil
}

// partOf finds or adds the part of a row.
func (p *txnPlan) partOf(t *Descriptor, key string) *txnPart {
	t = cmp.Or(t, &p.table)
	g := p.layouts[t.ID].groupOf(key)
	for _, part := range p.parts {
		if part.table.ID == t.ID && part.group == g {
			return part
		}
	}
	part := &txnPart{table: *t, group: g}
	p.parts = append(p.parts, part)
	return part
}

func (k *KV) sendParts(ctx context.Context, p *txnPlan) (*command.KVResult, error) {
	var coordinator dc.GroupID
	parts := make([]*command.KVPart, len(p.parts))
	for i, part := range p.parts {
		c := part.command()
		c.Table, coordinator = part.table.ID, max(coordinator, part.group)
		parts[i] = &command.KVPart{Group: uint64(part.group), TablePerm: tablePerm(ctx, part.table), Txn: c}
	}
	send := func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*command.KVResult, error) {
		return c.Commit(ctx, &dcpb.KVCommitRequest{Header: h, Parts: parts})
	}
	res, err := kvCall(ctx, k.c.Mutate, coordinator, send)
	if err != nil { // it names no table, and KV.named would free the name of one that it takes for dropped
		return nil, err
	}
	for _, part := range p.parts {
		if res.Refusal != nil && part.table.ID == res.RefusedTable {
			return nil, k.named(ctx, part.table, res.Refusal.Err())
		}
	}
	return res, res.Refusal.Err()
}

// result puts the sums and reads of the parts into the order of the actions of x.
func (p *txnPlan) result(x KVTxn, r *command.KVResult) KVTxnResult {
	for i, part := range p.parts {
		part.unread = kvTxnResult(r.Txns[i])
	}
	res := KVTxnResult{Succeeded: r.Succeeded, Revision: dc.Revision(r.Revision)}
	for _, a := range x.Branch(r.Succeeded) {
		switch from := &p.partOf(a.Table, a.Key).unread; {
		case a.Get:
			res.Reads, from.Reads = append(res.Reads, from.Reads[0]), from.Reads[1:]
		case a.Add != nil && !a.Delete:
			res.Values, from.Values = append(res.Values, from.Values[0]), from.Values[1:]
		}
	}
	return res
}

// Branch returns the actions that run if the conditions hold, or if they do not.
func (x KVTxn) Branch(succeeded bool) []KVAction {
	if succeeded {
		return x.Then
	}
	return x.Else
}
