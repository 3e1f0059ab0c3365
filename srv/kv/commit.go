package kv

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/gate"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// The coordinator of a transaction over several tables or groups (docs/design/commit.md).

const (
	opTxn = "kv.txn"
	// maxDecideBytes leaves space in a command for its envelope and for KVDecide.Forget.
	maxDecideBytes = dc.MaxCommandBytes - 16*dc.KiB
)

// An attempt is one try at a transaction. A retry of the request makes another, and at most one of them commits.
type attempt struct {
	*term
	request      dc.RequestID
	decision     *command.KVDecide
	parts        []*command.KVPart // of the decision, before votes have replaced any
	asked        []uint64          // the groups that may have prepared
	refusedTable uint64            // by a participant
}

// Commit runs a transaction of which this is the highest group. Every refusal that depends on a state goes through the
// log, because an earlier attempt may have committed.
func (s *Service) Commit(ctx context.Context, r *dcpb.KVCommitRequest) (*command.KVResult, error) {
	rep, _, err := s.admit(opTxn, r.Header)
	if err != nil {
		return nil, err
	}
	if err := s.cfg.Formats.Check(dc.Format012); err != nil { // the client has seen the gate open, and tries again
		return nil, dc.Errorf(dc.Unavailable, opTxn, "", "%v", err)
	}
	t, err := s.termOf(rep.Group())
	if err = cmp.Or(err, checkParts(rep.Group(), r.Parts)); err != nil {
		return nil, err
	}
	a := &attempt{term: t, request: rpc.RequestID(r.Header), decision: &command.KVDecide{}}
	defer func() { t.outbox.end(a.decision.Id) }()
	if r.Refusal != nil {
		return a.refuse(ctx, 0, r.Refusal.Err())
	}
	brief, cancel := gate.WithTimeToAnswer(ctx)
	defer cancel()
	for _, p := range r.Parts {
		if err := a.addPart(brief, r.Header, p); err != nil {
			return a.refuse(ctx, p.Txn.Table, err)
		}
	}
	if err := a.prepareAll(brief); err != nil {
		return a.refuse(ctx, a.refusedTable, err)
	}
	return a.decide(ctx)
}

func checkParts(coordinator dc.GroupID, parts []*command.KVPart) error {
	var conditions, then, otherwise int
	var highest uint64
	seen := map[[2]uint64]bool{}
	for _, p := range parts {
		place := [2]uint64{p.GetGroup(), p.GetTxn().GetTable()}
		if p.GetTxn() == nil || len(kv.TxnKeys(p.Txn)) == 0 || seen[place] {
			return dc.Errorf(dc.Invalid, opTxn, "", "a transaction must have one part for each table and group it uses")
		}
		seen[place], highest = true, max(highest, p.Group)
		conditions += len(p.Txn.Conditions)
		then += len(p.Txn.Then)
		otherwise += len(p.Txn.Otherwise)
	}
	if highest != uint64(coordinator) {
		return dc.Errorf(dc.Invalid, opTxn, "", "a transaction must be sent to the highest of its groups")
	}
	return kv.CheckTxnItems(max(conditions, then, otherwise))
}

// addPart copies from a request only what a client may set.
func (a *attempt) addPart(ctx context.Context, h *dcpb.Header, p *command.KVPart) error {
	perm, err := a.tablePerm(ctx, h, p.Txn.Table, p.TablePerm)
	if err != nil {
		return err
	}
	a.decision.Parts = append(a.decision.Parts, &command.KVPart{Group: p.Group, Txn: &command.KVTxn{
		Table: p.Txn.Table, Conditions: p.Txn.Conditions, Then: p.Txn.Then, Otherwise: p.Txn.Otherwise,
		Owner: bulkOwner(h), Caller: callerOf(h, perm),
	}})
	return nil
}

func (a *attempt) prepareAll(ctx context.Context) error {
	c := a.decision
	var groups []uint64
	for _, p := range c.Parts {
		if p.Group != uint64(a.r.Group()) {
			groups = append(groups, p.Group)
		}
	}
	if len(groups) == 0 {
		return nil
	}
	now := a.r.Clock()
	err := a.r.Local(func(rd storage.Reader) error {
		c.Id = kv.NewTxnID(rd, now, rand.Uint64())
		return nil
	})
	if err != nil {
		return err
	}
	a.outbox.begin(c.Id, rowsOfParts(c.Parts))
	kv.NoteRewrites(c.Parts)
	a.parts = slices.Clone(c.Parts)
	return a.collectVotes(ctx, groups)
}

// collectVotes asks groups in ascending order, so that transactions cannot wait for each other in a cycle.
func (a *attempt) collectVotes(ctx context.Context, groups []uint64) (err error) {
	slices.Sort(groups)
	for _, g := range slices.Compact(groups) {
		if a.refusedTable, err = a.prepareIn(ctx, g); err != nil {
			return err
		}
	}
	if pruneVotes(a.decision.Parts); a.decision.SizeVT() > maxDecideBytes {
		return dc.Errorf(dc.TooLarge, opTxn, "",
			"the request and the values that both its branches get exceed %d MiB (MaxCommandBytes)",
			dc.MaxCommandBytes/dc.MiB)
	}
	return nil
}

// pruneVotes drops the results of a branch that cannot be chosen any more.
func pruneVotes(parts []*command.KVPart) {
	failed := slices.ContainsFunc(parts, func(p *command.KVPart) bool { return p.Vote != nil && p.Vote.Then == nil })
	open := slices.ContainsFunc(parts, func(p *command.KVPart) bool { return len(p.Txn.Conditions) > 0 })
	for _, p := range parts {
		switch {
		case p.Vote == nil:
		case failed:
			p.Vote.Then = nil
		case !open:
			p.Vote.Otherwise = nil
		}
	}
}

// prepareIn replaces the parts of a group in the decision by its votes.
func (a *attempt) prepareIn(ctx context.Context, g uint64) (refusedTable uint64, err error) {
	c := &command.KVPrepare{Id: a.decision.Id, Coordinator: uint64(a.r.Group())}
	if f := a.request.Fence; !f.IsZero() {
		c.Fence = &command.KVFence{Lock: []byte(f.Lock), Token: f.Token}
	}
	var parts []int
	for i, p := range a.parts {
		if p.Group == g {
			parts, c.Parts = append(parts, i), append(c.Parts, p)
		}
	}
	again := slices.Contains(a.asked, g)
	if again {
		c.Finish = []*command.KVOutcome{{Id: c.Id}}
	} else {
		c.Finish = a.outbox.piggyback(g, rowsOfParts(c.Parts))
	}
	res, err := a.carry(ctx, g, c)
	if res.GetRefusal() == nil && !again {
		a.asked = append(a.asked, g)
	}
	if errors.Is(err, dc.Unavailable) { // its text would call the outcome unknown
		err = dc.Errorf(dc.Unavailable, "", "",
			"group %s has no leader, or the rows stay locked there; see dcctl status", dc.GroupID(g))
	}
	if err != nil {
		return c.Parts[0].Txn.Table, err
	}
	a.delivered(g, c.Finish)
	for n, vote := range res.Votes {
		table := &command.KVTxn{Table: c.Parts[n].Txn.Table}
		a.decision.Parts[parts[n]] = &command.KVPart{Group: g, Txn: table, Vote: vote}
	}
	a.decision.Floor = max(a.decision.Floor, res.Revision)
	return res.RefusedTable, res.Refusal.Err()
}

func (a *attempt) decide(ctx context.Context) (*command.KVResult, error) {
	c := a.decision
	if c.Id != nil {
		c.Forget = a.outbox.takeFinished()
	}
	p := a.newProposal(a.request, c)
	if groups := a.earlyRefusers(); len(groups) > 0 && a.cfg.Formats.Check(dc.Format014) == nil {
		p.revote = func(ctx context.Context) error { return a.revote(ctx, groups) }
	}
	res, err := p.run(ctx)
	switch {
	case !p.encoded:
		a.forgetLater(c.Forget)
		return a.refuse(ctx, a.refusedTable, err)
	case c.Id == nil:
		return res, err
	case len(res.GetOutcomes()) > 0 && bytes.Equal(res.Outcomes[0].Id, c.Id):
		return res, nil // the event kv.Decided has put it into the outbox
	}
	a.forgetLater(c.Forget)
	// After any other error the decision may still be applied. If it is not, the participants will ask.
	if err == nil || slices.Contains([]dc.Kind{dc.Stale, dc.WrongEpoch, dc.TooLarge, dc.NoSpace}, dc.KindOf(err)) {
		a.abort()
	}
	return res, err
}

// earlyRefusers returns the participants that found a unique value taken before all conditions' rows were locked.
func (a *attempt) earlyRefusers() (groups []uint64) {
	var lastCondition uint64
	for _, p := range a.parts {
		if len(p.Txn.Conditions) > 0 {
			lastCondition = max(lastCondition, p.Group)
		}
	}
	taken := func(res *command.KVResult) bool { return errors.Is(res.GetRefusal().Err(), dc.Exists) }
	for _, p := range a.decision.Parts {
		if p.Group < lastCondition && (taken(p.Vote.GetThen()) || taken(p.Vote.GetOtherwise())) {
			groups = append(groups, p.Group)
		}
	}
	return groups
}

// revote has participants vote again, now that the coordinator's rows are pinned. A pin does not hold back the end of a
// transaction or a rename, so the rows must have no intent.
func (a *attempt) revote(ctx context.Context, groups []uint64) error {
	for _, p := range a.parts {
		if p.Group != uint64(a.r.Group()) {
			continue
		}
		err := a.r.Local(withTable(opTxn, p.Txn.Table, func(_ kv.Rows, open *kv.Table) (err error) {
			for _, key := range kv.TxnKeys(p.Txn) {
				err = cmp.Or(err, kv.CheckKey(opTxn, key), open.Readable(opTxn, key))
			}
			return err
		}))
		if err != nil {
			a.refusedTable = p.Txn.Table
			return err
		}
	}
	return a.collectVotes(ctx, groups)
}

// refuse ends an attempt whose decision was not proposed. After a timeout the client is to try again under a new id.
func (a *attempt) refuse(ctx context.Context, table uint64, why error) (*command.KVResult, error) {
	a.abort()
	switch dc.KindOf(why) {
	case dc.Unavailable, dc.NotLeader, dc.Interrupted:
		why = dc.Errorf(dc.WrongEpoch, opTxn, "", "aborted while locking its rows: %v", why)
	}
	return a.newProposal(a.request, &command.KVDecide{Refusal: command.NewRefusal(why), RefusedTable: table}).run(ctx)
}

func (a *attempt) abort() { a.outbox.add(&command.KVOutcome{Id: a.decision.Id, Participants: a.asked}) }

// resolve answers a participant about the transactions that this leader is not working on.
func (t *term) resolve(ctx context.Context, ids [][]byte) (*command.KVResult, error) {
	if ids = slices.DeleteFunc(slices.Clone(ids), t.outbox.isRunning); len(ids) == 0 {
		return &command.KVResult{}, nil
	}
	return t.do(ctx, &command.KVResolve{Ids: ids})
}
