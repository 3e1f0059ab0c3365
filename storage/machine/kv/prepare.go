package kv

import (
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// IntentsChanged is emitted when a transaction is prepared or finished, and when a rename is settled.
type IntentsChanged struct {
	Open int // how many are prepared now
	AtMs int64
}

// preparedListKey has all intents in one record. A scan for them would pass the tombstones of the finished ones.
var preparedListKey = []byte{rowPrepared}

// maxPreparedListBytes keeps that record within the size that a shard stores. It is part of the format.
const maxPreparedListBytes = dc.MiB

func preparedKey(id []byte) []byte { return append([]byte{rowPrepared}, id...) }

// lockKey is the same for a row and all its columns, since a change of one of them examines the others.
func lockKey(table uint64, key []byte) []byte {
	return retag(rowLock, rowKey(table, dc.Route(key, false)))
}

// Prepared returns the transactions that have locked rows of the group, the oldest first.
func Prepared(r storage.Reader) []*command.KVIntent {
	list := &command.KVIntents{}
	load(r, preparedListKey, list)
	return list.Intents
}

// LockedBy returns the id of the transaction that has locked the row of a key, or nil.
func LockedBy(r storage.Reader, table uint64, key []byte) (id []byte) {
	if len(dc.Route(key, false)) <= dc.MaxNameBytes {
		id, _ = r.Get(lockKey(table, key))
	}
	return id
}

// PreparedIn returns the transactions that have locked rows of a part of the table.
func (t *Table) PreparedIn(p Part) []*command.KVIntent {
	if t.Record.Prepared == 0 {
		return nil
	}
	return Pending(t.r, t.id, p.Has)
}

// Pending returns the prepared transactions that name a wanted key of a table, the oldest first. Each may have
// committed already, at any revision above its floor.
func Pending(r storage.Reader, table uint64, wanted func(key []byte) bool) []*command.KVIntent {
	return slices.DeleteFunc(Prepared(r), func(intent *command.KVIntent) bool {
		i := slices.Index(intent.Tables, table)
		if i < 0 {
			return true
		}
		c := &command.KVPrepare{}
		load(r, preparedKey(intent.Id), c)
		return !slices.ContainsFunc(TxnKeys(c.Parts[i].Txn), wanted)
	})
}

func (t *Table) notLocked(op string, key []byte) error {
	if t.Record.Prepared > 0 && LockedBy(t.r, t.id, key) != nil {
		return dc.Errorf(dc.WrongEpoch, op, shorten(key), "a transaction over several groups has locked it")
	}
	return nil
}

func (a applier) prepare(c *command.KVPrepare) *command.KVResult {
	a.finishAll(c.Finish)
	list, _ := a.tx.Get(preparedListKey)
	open := countIntents(list)
	if open >= dc.MaxKVPrepared || len(list) > maxPreparedListBytes {
		return Refused(0, dc.Errorf(dc.WrongEpoch, opTxn, "",
			"%d transactions are in progress in the group (MaxKVPrepared)", open))
	}
	res := a.vote(c.Parts)
	if res.Refusal != nil {
		return res
	}
	res.Revision = loadState(a.tx).Revision
	intent := &command.KVIntent{Id: c.Id, Coordinator: c.Coordinator, Floor: res.Revision, MadeMs: a.tx.Clock()}
	for _, p := range c.Parts {
		intent.Tables = append(intent.Tables, p.Txn.Table)
	}
	a.lock(c)
	a.storeIntents(slices.Concat(list, encode(&command.KVIntents{Intents: []*command.KVIntent{intent}})))
	return res
}

// countIntents returns the length of an encoded KVIntents. A prepare appends to that without decoding it.
func countIntents(list []byte) (n int) {
	for ; len(list) > 0; n++ {
		_, _, size := protowire.ConsumeField(list)
		list = list[size:]
	}
	return n
}

// vote tries each branch that may be chosen, and notes in the parts by how much their tables may grow.
func (a applier) vote(parts []*command.KVPart) *command.KVResult {
	all := &command.KVResult{}
	read := map[bool]int{} // by branch
	try := func(p *command.KVPart, succeeded bool) *command.KVResult {
		if len(actionsOf(p.Txn, succeeded)) == 0 {
			return &command.KVResult{}
		}
		s, res := a.try(p, succeeded)
		if read[succeeded] += readBytes(res); read[succeeded] > dc.MaxKVTxnReadBytes {
			return Refused(0, readsTooMuch(nil))
		}
		if before := loadTable(a.tx, p.Txn.Table).Bytes; s != nil && s.Record.Bytes > before {
			p.ReservedBytes = max(p.ReservedBytes, s.Record.Bytes-before)
		}
		return res
	}
	for _, p := range parts {
		holds, err := a.test(p)
		if err != nil {
			return Refused(p.Txn.Table, err)
		}
		vote := &command.KVVote{Otherwise: try(p, false)}
		if holds {
			vote.Then = try(p, true)
		}
		all.Votes = append(all.Votes, vote)
	}
	return all
}

func (a applier) lock(c *command.KVPrepare) {
	stored := &command.KVPrepare{Id: c.Id, Parts: c.Parts, Claims: a.claimValues(c.Id), ClockMs: a.nowMs}
	a.tx.Set(preparedKey(c.Id), encode(stored))
	for _, p := range c.Parts {
		for _, key := range TxnKeys(p.Txn) {
			a.tx.Set(lockKey(p.Txn.Table, key), c.Id)
		}
		s, _ := a.stage(opTxn, p.Txn.Table) // the vote has opened it
		s.Record.Prepared++
		s.Record.PreparedBytes += p.ReservedBytes
		s.amended = true
		s.flush()
	}
}

func (a applier) unlock(c *command.KVPrepare) {
	a.tx.Delete(preparedKey(c.Id))
	if c.Claims {
		a.releaseClaims(c.Id)
	}
	for _, p := range c.Parts {
		for _, key := range TxnKeys(p.Txn) {
			a.tx.Delete(lockKey(p.Txn.Table, key))
		}
	}
}

func (a applier) storeIntents(list []byte) {
	if len(list) == 0 {
		a.tx.Delete(preparedListKey)
	} else {
		a.tx.Set(preparedListKey, list)
	}
	a.tx.Emit(IntentsChanged{countIntents(list), a.tx.Clock()})
}

func (a applier) finishAll(outcomes []*command.KVOutcome) *command.KVResult {
	finished := map[string]bool{}
	for _, o := range outcomes {
		if c := (&command.KVPrepare{}); load(a.tx, preparedKey(o.Id), c) {
			a.finish(c, o)
			finished[string(o.Id)] = true
		}
	}
	if len(finished) > 0 {
		isFinished := func(intent *command.KVIntent) bool { return finished[string(intent.Id)] }
		a.storeIntents(encode(&command.KVIntents{Intents: slices.DeleteFunc(Prepared(a.tx), isFinished)}))
	}
	return &command.KVResult{}
}

// finish also applies to a frozen range and to a table in the trash. The part of a dropped table is gone with it.
func (a applier) finish(c *command.KVPrepare, o *command.KVOutcome) {
	a.seesTrash, a.revision = true, o.Revision
	a.tx.expiredMs = c.ClockMs // it must find the rows that its vote has found; nobody has seen them since
	defer func() { a.tx.expiredMs = a.nowMs }()
	before := loadState(a.tx).Revision
	a.unlock(c)
	for _, p := range c.Parts {
		s, err := a.stage(opTxn, p.Txn.Table)
		if err != nil {
			continue
		}
		s.Record.Prepared--
		s.Record.PreparedBytes -= p.ReservedBytes
		if s.amended = true; o.Revision != 0 {
			s.redo(p.Txn, o.Succeeded)
		}
		s.flush()
		a.tx.Emit(Changed{s.id})
	}
	if o.Revision != 0 {
		a.setRevision(max(before+1, o.Revision))
	}
}

// redo stages a branch that the vote has tried. Its rows have been locked since, so no action can fail. Only [Recover]
// can have taken a range away.
func (s *stage) redo(c *command.KVTxn, succeeded bool) {
	unread := &command.KVResult{}
	for _, action := range actionsOf(c, succeeded) {
		if !action.GetGet() && s.RangeAt(s.Route(action.Key)).Readable() {
			_ = s.act(action, c.Owner, false, unread)
		}
	}
	if s.changed {
		s.Record.Commits++
	}
	s.Record.Trimmed = min(s.Record.Trimmed, s.revision)
}
