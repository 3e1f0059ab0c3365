package kv

import (
	"bytes"
	"cmp"
	"errors"
	"iter"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// A rename whose two names are in different groups is three commands (docs/design/tables.md#renames):
//
//	KVLend    at the old name: an intent; nobody reads or writes that row until it is settled
//	KVLand    at the new name: the rename happens here, or is refused; either way there is a receipt, which answers every repetition
//	KVSettle  at the old name: it goes if the rows have landed, and is free again

// Lent is emitted when there is a new intent.
type Lent struct{ AtMs int64 }

const (
	// receiptMs is how long the receipt of a settled intent is kept at least: as long as its client may ask again.
	receiptMs = 2 * int64(dc.DedupeWindow/1e6)
	// receiptsDropped by one landing, at most.
	receiptsDropped = 4
)

func (t *Table) notLent(op string, key []byte) error {
	if row := dc.Route(key, false); t.Record.Intents > 0 && len(row) <= dc.MaxNameBytes {
		if _, lent := t.r.Get(lentKey(t.id, row)); lent {
			return dc.Errorf(dc.WrongEpoch, op, shorten(key), "it is being renamed into another group")
		}
	}
	return t.notLocked(op, key)
}

// lentIn tells whether a row of the part has an intent, of a rename or of a transaction.
func (s *stage) lentIn(p Part) bool {
	if s.Record.Intents > 0 {
		for k := range s.tx.Scan(p.stored(rowLent)[0]) {
			if p.holds(k) {
				return true
			}
		}
	}
	return len(s.PreparedIn(p)) > 0
}

func (s *stage) lend(c *command.KVLend) (*command.KVResult, error) {
	const op = "kv.rename"
	from := c.Rename.From
	if err := cmp.Or(CheckKey(op, from), CheckKey(op, c.Rename.To), s.writable(op, from)); err != nil {
		return nil, err
	}
	if err := s.guard(op, c.Rename.Caller).checkMoveAway(s.tx, s.id, c.Rename); err != nil {
		return nil, err
	}
	rows, err := s.rowsToMove(from, dc.MaxCommandBytes-64*dc.KiB) // they travel in one command
	if err != nil {
		return nil, err
	}
	if len(rows) == 0 || expired(s.tx, s.record(from)) {
		return nil, dc.Errorf(dc.NotFound, op, shorten(from), "")
	}
	if err := s.checkQuota(op, c.Rename.To, len(rows)*(len(c.Rename.To)-len(from))); err != nil {
		return nil, err
	}
	for _, e := range rows { // they would come back in a group whose clock is behind
		if expired(s.tx, e.Row) {
			s.removeExpired(e.Key)
		}
	}
	if err := s.checkUndo(op); err != nil {
		return nil, awaitSweep(op, from)
	}
	s.state.Intents++
	s.Record.Intents++
	s.amended = true
	c.Id, c.MadeMs = s.state.Intents, s.tx.Clock()
	s.tx.Set(intentKey(c.Id), encode(c))
	s.tx.Set(lentKey(s.id, dc.Route(from, false)), nil)
	s.tx.Emit(Lent{c.MadeMs})
	return &command.KVResult{Intent: &command.KVLend{Id: c.Id}}, nil
}

// Intents yields those that are not settled, the oldest first.
func Intents(r storage.Reader) iter.Seq[*command.KVLend] {
	return func(yield func(*command.KVLend) bool) {
		for _, v := range r.Scan(storage.Span{Start: intentKey(loadState(r).Settled), End: []byte{rowIntent + 1}}) {
			c := &command.KVLend{}
			if decode(v, c); !yield(c) {
				return
			}
		}
	}
}

// Renaming returns the unsettled renames of wanted rows of a table, as transactions that their targets coordinate.
func Renaming(r storage.Reader, table uint64, wanted func(key []byte) bool) (open []*command.KVIntent) {
	for c := range Intents(r) {
		if c.Rename.Table == table && wanted(c.Rename.From) {
			open = append(open, &command.KVIntent{Id: intentKey(c.Id), Coordinator: c.Target, MadeMs: c.MadeMs})
		}
	}
	return open
}

// countCommit tells readers of several groups that rows have come from another group, or gone to one.
func (s *stage) countCommit() {
	if s.anyRanges {
		s.Record.Commits++
	}
}

// Landing gives the command for the target of an intent. If that is settled it has no rows, and only fetches the receipt.
func Landing(r storage.Reader, source dc.GroupID, intent *command.KVLend) *command.KVLand {
	c := &command.KVLand{Intent: intent, Source: uint64(source), Settled: loadState(r).Settled}
	if _, open := r.Get(intentKey(intent.Id)); !open {
		return c
	}
	from := intent.Rename.From
	rows, _ := subtree(Unpacked(r), intent.Rename.Table, from, dc.MaxCommandBytes) // they were fewer when they were lent, and have not changed
	for _, e := range rows {
		c.Dir = c.Dir || e.Row.Dir || len(e.Key) > len(from)
		c.Rows = append(c.Rows, &command.KVPair{Key: e.Key[len(from):], Value: encode(e.Row)})
	}
	return c
}

func (a applier) land(c *command.KVLand) (*command.KVResult, error) {
	receipt := &command.KVReceipt{MadeMs: a.tx.Clock()}
	if load(a.tx, receiptKey(c.Source, c.Intent.Id), receipt) {
		return &command.KVResult{Receipt: receipt}, nil
	}
	v, _ := a.tx.Get(receiptKey(c.Source, 0))
	forgotten, _, _ := tuple.TakeUint(v)
	if c.Intent.Id <= forgotten {
		return nil, dc.Errorf(dc.Stale, "kv.rename", "", "the rename is long over, and its outcome forgotten")
	}
	res, err := a.staged("kv.rename", c.Intent.Rename.Table, func(s *stage) (*command.KVResult, error) { return s.land(c) })
	if e, refused := errors.AsType[*dc.Error](err); refused {
		if receipt.Kind = uint32(e.Kind); e.Err != nil {
			receipt.Why = []byte(e.Err.Error())
		}
	}
	receipt.Revision = res.GetRevision()
	a.tx.Set(receiptKey(c.Source, c.Intent.Id), encode(receipt))
	a.forgetReceipts(c.Source, forgotten, c.Settled)
	return &command.KVResult{Receipt: receipt}, nil
}

// forgetReceipts drops a few old ones of intents that are settled. Under the id 0 is the last that was dropped: up to it nothing lands any more.
func (a applier) forgetReceipts(source, forgotten, settled uint64) {
	if settled <= forgotten+1 {
		return
	}
	var old [][]byte
	for k, v := range a.tx.Scan(storage.Span{Start: receiptKey(source, forgotten+1), End: receiptKey(source, settled)}) {
		receipt := &command.KVReceipt{}
		if decode(v, receipt); len(old) == receiptsDropped || receipt.MadeMs+receiptMs > a.tx.Clock() {
			break
		}
		old = append(old, bytes.Clone(k))
	}
	for _, k := range old {
		a.tx.Delete(k)
		a.tx.Set(receiptKey(source, 0), k[len(k)-8:])
	}
}

func (s *stage) land(c *command.KVLand) (*command.KVResult, error) {
	rename := c.Intent.Rename
	if len(c.Rows) == 0 { // they are being swept
		return nil, dropped("kv.rename")
	}
	if err := s.writable("kv.rename", rename.To); err != nil {
		return nil, err
	}
	if err := s.guard("kv.rename", rename.Caller).checkReplace(s.tx, s.id, rename.To); err != nil {
		return nil, err
	}
	free := s.freeForRow
	if c.Dir {
		free = s.freeForDir
	}
	if err := free(rename); err != nil {
		return nil, err
	}
	for _, p := range c.Rows {
		row := decodeRow(p.Value)
		if !c.Dir {
			row = permanent(row)
		}
		if err := s.setMoved(append(bytes.Clone(rename.To), p.Key...), row); err != nil {
			return nil, err
		}
	}
	if err := s.checkEntries("kv.rename"); err != nil {
		return nil, err
	}
	s.countCommit()
	return &command.KVResult{}, s.checkLanding(c)
}

// settle ends an intent, also in a range that is frozen: a move waits for it. It may be repeated.
func (a applier) settle(c *command.KVSettle) (*command.KVResult, error) {
	intent := &command.KVLend{}
	if !load(a.tx, intentKey(c.Id), intent) {
		return &command.KVResult{}, nil
	}
	a.tx.Delete(intentKey(c.Id))
	a.tx.Emit(IntentsChanged{len(Prepared(a.tx)), a.tx.Clock()})
	if s, err := a.stage("kv.rename", intent.Rename.Table); err == nil {
		s.settle(intent.Rename.From, c.Revision, c.MarkMoved)
		s.flush()
	}
	state := loadState(a.tx)
	state.Settled = state.Intents + 1
	for open := range Intents(a.tx) {
		state.Settled = open.Id
		break
	}
	a.tx.Set(stateKey, encode(state))
	return &command.KVResult{}, nil
}

// settle removes the old name after the revision at which the new one came: history has both for a moment, never neither.
func (s *stage) settle(from []byte, landed uint64, markMoved bool) {
	s.Record.Intents--
	s.amended = true
	s.tx.Delete(lentKey(s.id, dc.Route(from, false)))
	if landed == 0 {
		return
	}
	rows, _ := subtree(s.tx, s.id, from, dc.MaxCommandBytes)
	s.state.Revision = max(s.state.Revision, landed)
	s.nextRevision()
	for _, e := range rows {
		if markMoved {
			s.moveAway(e.Key, []byte(otherGroup))
		} else {
			s.set(e.Key, nil)
		}
	}
	s.keepParent(from)
	s.countCommit()
}
