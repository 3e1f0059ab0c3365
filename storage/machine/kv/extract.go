package kv

import (
	"bytes"
	"iter"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/idset"
)

// This file is for reading one table from a backup, of whose rows only those are kept that it needs.

// NeededFor tells whether the functions of this file need a row for a table.
func NeededFor(table uint64) func(key []byte) bool {
	id := tableKey(table)[1:]
	return func(key []byte) bool {
		switch key[0] {
		case rowRow, rowPack, rowExtent, rowTable, rowRange, rowBounds:
			return bytes.HasPrefix(key[1:], id)
		case rowFolded:
			return bytes.Equal(key, idset.Key(foldedPrefix, table))
		case stateKey[0], outgoingKey[0], rowIntent, rowReceipt, rowPrepared, rowOutcome:
			return true
		}
		return false
	}
}

// HomeRecord reads a table's record at its home; dc.NotFound if it was dropped.
func HomeRecord(home storage.Reader, table uint64) (*command.KVTable, error) {
	t, err := Open(home, "", table)
	if err != nil {
		return nil, err
	}
	t.Record.Auto = t.Record.Auto || !t.Known
	return t.Record, nil
}

// Deciders lists the groups that decide the transactions and renames which a group has open for a table.
func Deciders(r storage.Reader, table uint64) (groups []uint64) {
	all := func([]byte) bool { return true }
	for _, intent := range slices.Concat(Pending(r, table, all), Renaming(r, table, all)) {
		groups = append(groups, intent.Coordinator)
	}
	return groups
}

// Conclude applies to the rows of a table in group self those open transactions and renames that others have committed.
// It turns off all that would keep further records of the changes, so the state is then good for [OwnRows] only.
func Conclude(tx storage.Tx, self dc.GroupID, table uint64, others []storage.GroupState) {
	t := &command.KVTable{}
	if !load(tx, tableKey(table), t) {
		return
	}
	t.Indexes, t.Kept, t.HistoryMs, t.Versions, t.Safeguards = nil, nil, 0, 0, nil
	tx.Set(tableKey(table), encode(t))
	a := applier{tx: &unpackingTx{Tx: tx, unpacked: unpacked{stored: tx}}, version: Version, origins: true}
	for _, intent := range Pending(tx, table, func([]byte) bool { return true }) {
		c := &command.KVPrepare{}
		if g, ok := stateOf(others, intent.Coordinator); ok && load(tx, preparedKey(intent.Id), c) {
			c.Parts = slices.DeleteFunc(c.Parts, func(p *command.KVPart) bool { return p.Txn.Table != table })
			c.Claims = false
			a.finish(c, Outcome(g, intent.Id))
		}
	}
	for _, intent := range slices.Collect(Intents(tx)) {
		receipt := &command.KVReceipt{}
		g, ok := stateOf(others, intent.Target)
		if ok && intent.Rename.Table == table && load(g, receiptKey(uint64(self), intent.Id), receipt) {
			_, _ = a.settle(&command.KVSettle{Id: intent.Id, Revision: receipt.Revision}) // it never fails
		}
	}
}

// OwnRanges gives, in order, the ranges of a table of which a group has the rows that count. A range that is on its way
// is the target's from its release on, although the target may not know that.
func OwnRanges(g storage.GroupState, table uint64, all []storage.GroupState) []*Range {
	return slices.DeleteFunc(rangesOf(g, table), func(r *Range) bool {
		if r.State != command.KVRange_ARRIVING {
			return !r.Readable()
		}
		source, ok := stateOf(all, r.Source)
		if !ok {
			return true
		}
		released := func(at *Range) bool { return at.State == command.KVRange_RELEASED && at.Span().Has(r.Start) }
		return Outgoing(source).GetId() != r.Move || !slices.ContainsFunc(rangesOf(source, table), released)
	})
}

// OwnRows yields the rows of a table, and its directories that have a record, in those ranges that are among own.
func OwnRows(r storage.Reader, table uint64, own []*Range) iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		t, err := openTable(r, "", table, true)
		if err != nil {
			return
		}
		starts := map[string]bool{}
		for _, g := range own {
			starts[string(g.Start)] = true
		}
		for e := range scanRecords(Unpacked(r), table, ScanSpec{}) {
			if starts[string(t.RangeAt(t.Route(e.Key)).Start)] && !yield(e) {
				return
			}
		}
	}
}
