package kv

import (
	"bytes"
	"cmp"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// Two-phase commit (docs/design/commit.md). This file has the coordinator's commands, and prepare.go a participant's.
//
//	KVPrepare  participant: locks its rows, and votes
//	KVDecide   coordinator: runs its own parts and stores the outcome; this is the moment of the transaction
//	KVFinish   participant: runs the chosen branch, or none, and unlocks
//	KVResolve  coordinator: tells a participant the outcome, and aborts the transaction if there is none

// Decided is emitted when a transaction with participants has committed.
type Decided struct{ Outcome *command.KVOutcome }

const opTxn = "kv.txn"

// abortedKey has the highest id that KVResolve has aborted. No transaction up to it can commit any more, so an abort
// needs no record of its own.
var abortedKey = []byte{rowOutcome}

func outcomeKey(id []byte) []byte { return append([]byte{rowOutcome}, id...) }

// NewTxnID returns an id for one attempt at a transaction that this group coordinates. Ids sort by time.
func NewTxnID(r storage.Reader, clockMs int64, random uint64) []byte {
	aborted, _ := r.Get(abortedKey)
	abortedMs, _, _ := tuple.TakeUint(aborted)
	return tuple.AppendUint(tuple.AppendUint(nil, max(uint64(clockMs), abortedMs+1)), random)
}

// Outcome reads that of a transaction at its coordinator. Its revision is 0 if the transaction has not committed, or if
// all participants have finished it.
func Outcome(r storage.Reader, id []byte) *command.KVOutcome {
	if o := (&command.KVOutcome{}); load(r, outcomeKey(id), o) {
		return o
	}
	return &command.KVOutcome{Id: id}
}

// Outcomes returns those of the committed transactions that a participant may not have finished.
func Outcomes(r storage.Reader) (all []*command.KVOutcome) {
	for _, v := range r.Scan(storage.Span{Start: []byte{rowOutcome, 0}, End: []byte{rowOutcome + 1}}) {
		o := &command.KVOutcome{}
		decode(bytes.Clone(v), o)
		all = append(all, o)
	}
	return all
}

// Refused returns the result of a transaction that has failed in a table, or as a whole if that is 0.
func Refused(table uint64, err error) *command.KVResult {
	return &command.KVResult{Refusal: command.NewRefusal(err), RefusedTable: table}
}

// test evaluates the conditions of a part whose rows must be in this group and unlocked.
func (a applier) test(p *command.KVPart) (holds bool, err error) {
	s, err := a.stage(opTxn, p.Txn.Table)
	if err != nil {
		return false, err
	}
	for _, key := range TxnKeys(p.Txn) {
		if err := cmp.Or(CheckKey(opTxn, key), s.writable(opTxn, key)); err != nil {
			return false, err
		}
	}
	return s.conditions(p.Txn)
}

// try stages one branch of a part, and writes nothing. If the result is a refusal, there is no stage.
func (a applier) try(p *command.KVPart, succeeded bool) (*stage, *command.KVResult) {
	a.elsewhereBytes, a.scope = p.ElsewhereBytes, a.unique.scopeOf(p, succeeded)
	res := &command.KVResult{}
	s, err := a.stage(opTxn, p.Txn.Table)
	if err == nil {
		err = cmp.Or(s.branch(p.Txn, actionsOf(p.Txn, succeeded), res), s.checkUndo(opTxn))
	}
	if err != nil {
		return nil, Refused(p.Txn.Table, err)
	}
	return s, res
}

func (a applier) decide(c *command.KVDecide) *command.KVResult {
	if c.Refusal != nil {
		return &command.KVResult{Refusal: c.Refusal, RefusedTable: c.RefusedTable}
	}
	distributed := len(c.Id) > 0
	if aborted, _ := a.tx.Get(abortedKey); distributed && bytes.Compare(c.Id, aborted) <= 0 {
		return Refused(0, dc.Errorf(dc.WrongEpoch, opTxn, "", "the transaction was aborted before it could commit"))
	}
	state := loadState(a.tx)
	a.revision = max(a.revisionAfter(state), c.Floor+1)
	stages, res := a.tryAll(c.Parts)
	if res.Refusal != nil {
		return res
	}
	if !distributed && !slices.ContainsFunc(stages, func(s *stage) bool { return s.changed }) {
		res.Revision = state.Revision
		return res
	}
	for _, s := range stages {
		if distributed && s.changed {
			s.Record.Commits++
			s.amended = true
		}
		s.flush()
	}
	a.setRevision(a.revision)
	if res.Revision = a.revision; distributed {
		o := &command.KVOutcome{Id: c.Id, Revision: res.Revision, Succeeded: res.Succeeded}
		for _, p := range c.Parts {
			if p.Vote != nil && !slices.Contains(o.Participants, p.Group) {
				o.Participants = append(o.Participants, p.Group)
			}
		}
		a.tx.Set(outcomeKey(o.Id), encode(o))
		a.tx.Emit(Decided{o})
		a.forgetOutcomes(c.Forget)
		res.Outcomes = append(res.Outcomes, o)
	}
	return res
}

// tryAll chooses the branch, and stages it for the parts that have no vote.
func (a applier) tryAll(parts []*command.KVPart) (stages []*stage, all *command.KVResult) {
	all = &command.KVResult{Succeeded: true}
	for _, p := range parts {
		holds, err := p.Vote.GetThen() != nil, error(nil)
		if p.Vote == nil {
			holds, err = a.test(p)
		}
		if err != nil {
			return nil, Refused(p.Txn.Table, err)
		}
		all.Succeeded = all.Succeeded && holds
	}
	read := 0
	for _, p := range parts {
		res := p.Vote.GetOtherwise()
		if p.Vote == nil {
			var s *stage
			s, res = a.try(p, all.Succeeded)
			stages = append(stages, s)
		} else if all.Succeeded {
			res = p.Vote.Then
		}
		if res.Refusal != nil {
			return nil, res
		}
		if read += readBytes(res); read > dc.MaxKVTxnReadBytes {
			return nil, Refused(0, readsTooMuch(nil))
		}
		all.Txns = append(all.Txns, res)
	}
	return stages, all
}

func (a applier) setRevision(revision uint64) {
	state := loadState(a.tx)
	state.Revision = revision
	a.tx.Set(stateKey, encode(state))
}

func (a applier) resolve(c *command.KVResolve) *command.KVResult {
	res := &command.KVResult{}
	for _, id := range c.Ids {
		o := Outcome(a.tx, id)
		if aborted, _ := a.tx.Get(abortedKey); o.Revision == 0 && bytes.Compare(id, aborted) > 0 {
			a.tx.Set(abortedKey, id)
		}
		res.Outcomes = append(res.Outcomes, o)
	}
	a.forgetOutcomes(c.Forget)
	return res
}

func (a applier) forgetOutcomes(ids [][]byte) {
	for _, id := range ids {
		a.tx.Delete(outcomeKey(id))
	}
}
