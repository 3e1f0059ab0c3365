package kv

import (
	"context"
	"errors"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/replace"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// Txns runs transactions in order, in one command or on one linearizable view. It may run only the first ones.
func (s *Service) Txns(ctx context.Context, r *dcpb.KVTxnsRequest) (res *command.KVResult, err error) {
	const op = "kv.txn"
	rep, _, err := s.admit(op, r.Header)
	if err != nil {
		return nil, err
	}
	if err := s.cfg.Formats.Check(dc.Format012); err != nil { // the client has seen the gate open, and tries again
		return nil, dc.Errorf(dc.Unavailable, op, "", "%v", err)
	}
	if n := len(r.Txns); n == 0 || n > dc.MaxConvoy {
		return nil, dc.Errorf(dc.Invalid, op, "", "a batch must have 1 to %d transactions (MaxConvoy)", dc.MaxConvoy)
	}
	perm, err := s.tablePerm(ctx, r.Header, r.Table, r.TablePerm)
	if err != nil {
		return nil, err
	}
	c := &command.KVTxns{Table: r.Table, Txns: r.Txns, Owner: bulkOwner(r.Header), Caller: callerOf(r.Header, perm)}
	if !r.ReadOnly {
		return s.request(ctx, op, r.Header, c)
	}
	f := footprintOf(c)
	s.note(rep.Group(), c.Table, f.uses[0].counted...)
	done, err := s.awaitWriters(ctx, r.Header, func(key replace.Key) bool { return f.reads[key] })
	if err != nil {
		return nil, err
	}
	defer done()
	release, err := s.awaitRows(ctx, rep.Group(), f.rows)
	if err != nil {
		return nil, err
	}
	defer release()
	t, err := s.admitTerm(ctx, op, r.Header)
	if err != nil {
		return nil, err
	}
	keys := noKeys
	for key := range f.reads {
		keys = append(keys, []byte(key.Name))
	}
	err = t.viewCurrent(ctx, rep.View, c.Table, keys, func(rd storage.Reader) (err error) {
		res, err = kv.ReadTxns(rd, c)
		return err
	})
	return res, err
}

func txnCommand(r *dcpb.KVTxnRequest) *command.KVTxn {
	c := &command.KVTxn{
		Table: r.Table, Then: actions(r.Then), Otherwise: actions(r.Otherwise),
		Owner: bulkOwner(r.Header),
	}
	for _, x := range r.Conditions {
		c.Conditions = append(c.Conditions, &command.KVCondition{
			Key: x.Key, Version: x.Version, Absent: x.Absent, Present: x.Present, Value: x.Value,
		})
	}
	return c
}

func (t *tablePolicy) txn(r *dcpb.KVTxnRequest) error { return t.checkTxn(txnCommand(r)) }

// txns replaces each refused transaction by its refusal. That goes through the log, so a retry gets the first
// attempt's results even if the policy has changed in between.
func (t *tablePolicy) txns(r *dcpb.KVTxnsRequest) error {
	r.Txns = slices.Clone(r.Txns)
	for i, x := range r.Txns[:min(len(r.Txns), dc.MaxConvoy)] {
		if err := t.checkTxn(x); err != nil {
			r.Txns[i] = &command.KVTxn{Refusal: command.NewRefusal(err)}
		}
	}
	return nil
}

// checkCommit judges all parts of a transaction at its coordinator. A refusal goes through the log, as in txns.
func (s *Service) checkCommit(ctx context.Context, c *guard.Call, r *dcpb.KVCommitRequest) error {
	for _, part := range r.Parts {
		if part.GetTxn() == nil {
			return dc.Errorf(dc.Invalid, "kv.txn", "", "a part of the transaction is empty")
		}
		t, err := s.policyOf(ctx, c, part.Txn.Table)
		if err == nil {
			err = t.checkTxn(part.Txn)
		}
		if errors.Is(err, dc.Denied) || errors.Is(err, dc.NotFound) {
			r.Refusal = command.NewRefusal(err)
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkTxn judges both branches, since the policy is not part of the state in which one is chosen.
func (t *tablePolicy) checkTxn(x *command.KVTxn) (err error) {
	for _, c := range x.Conditions {
		if err == nil && (c.Version != nil || c.Value != nil) {
			err = t.at(dc.VerbRead, c.Key)
		}
	}
	for _, a := range slices.Concat(x.Then, x.Otherwise) {
		if err == nil && !a.GetGet() {
			err = t.at(dc.VerbWrite, a.Key)
		}
		if _, adds := a.Act.(*command.KVAction_Add); err == nil && (adds || a.GetGet()) { // the answer has the value
			err = t.at(dc.VerbRead, a.Key)
		}
	}
	return err
}
