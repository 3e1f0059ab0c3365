package kv

import (
	"bytes"
	"maps"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/tuple"
)

// Salvage is [SalvageRows] for all tables of a cluster. It also makes again what follows from the rows: indexes and the
// times at which rows expire. [Restore] must follow.
func Salvage(groups []edit.Group, tables map[uint64]edit.Named, floor uint64, report edit.Report) {
	SalvageRows(groups, tables, floor, report)
	for _, g := range groups {
		if len(g.Gaps) == 0 {
			continue
		}
		var ids []uint64
		g.View(func(rd storage.Reader) { ids = slices.Sorted(maps.Keys(TableIDs(storage.GroupState{Reader: rd}))) })
		for _, id := range ids {
			named, ok := tables[id]
			if !ok {
				g.Do(func(tx storage.Tx) {
					if !loadRecord(tx, id, &command.KVTable{}) { // it has lost the record of its drop
						bury(tx, id, &command.KVTable{})
					}
				})
				continue
			}
			g.Pass(func(p *edit.Pass) {
				salvageVersions(p, id, func(problem string) { report(named.Path, problem) })
				salvageExpiries(p, id)
			})
			rebuildIndexes(g, id)
		}
	}
}

func salvageVersions(p *edit.Pass, table uint64, report func(problem string)) {
	versions := keysUnder(retag(rowVersion, tablePrefix(table)))
	if p.Gaps.Under(versions.Start) {
		if p.DeleteAll(versions); loadTable(p, table).Versions > 1 {
			report("has lost the earlier versions of its rows")
		}
	} else if lacksRows(p.Gaps, table) {
		rows := Unpacked(p)
		for k := range p.Scan(versions) {
			stored, _ := takeUndo(k)
			if _, ok := rows.Get(stored); !ok {
				p.Delete(k)
			}
		}
	}
}

func salvageExpiries(p *edit.Pass, table uint64) {
	if !p.Gaps.Kinds(rowExpiry) {
		return
	}
	if at := loadTable(p, table).TrimMs; at != 0 {
		p.Set(expiryKey(at, table, nil), nil)
	}
	for k, v := range Unpacked(p).Scan(under(tablePrefix(table))) {
		if at := decodeRow(v).ExpiresMs; at != 0 {
			p.Set(expiryKey(at, table, pathOf(k)), nil)
		}
	}
}

// rebuildIndexes builds them here, since a unique index must hold from the first write on.
func rebuildIndexes(g edit.Group, table uint64) {
	damaged := lacksRows(g.Gaps, table) || g.Gaps.Has(tableKey(table))
	for _, kind := range indexKinds {
		damaged = damaged || g.Gaps.Under(tuple.AppendUint([]byte{kind}, table))
	}
	if !damaged {
		return
	}
	for _, kind := range indexKinds {
		g.Delete(under(tuple.AppendUint([]byte{kind}, table)))
	}
	begun := false
	g.Repeat(func(tx storage.Tx) bool {
		a := applier{tx: &unpackingTx{Tx: tx, unpacked: unpacked{stored: tx}}, version: Version, seesTrash: true}
		s, err := a.stage("", table)
		if err != nil || len(s.Record.Indexes) == 0 {
			return false
		}
		if !begun {
			specs := indexSpecs(s.Record)
			s.Record.Indexes, s.Record.DroppedIndexes, begun = nil, nil, true
			s.setIndexes(specs)
		}
		g.Fail(s.indexStep())
		s.flush()
		return slices.ContainsFunc(s.Record.Indexes, Building)
	})
}

// salvageIntents aborts the transactions and renames between groups of which a group has lost a record, and frees their
// rows.
func salvageIntents(p *edit.Pass, all []*edit.Pass, tables map[uint64]edit.Named, report edit.Report) {
	inPart := func(table uint64) {
		if t, ok := tables[table]; ok {
			report(t.Path, "had a transaction or a rename in progress, which may be applied in part")
		}
	}
	for _, intent := range Prepared(p) {
		i := slices.IndexFunc(all, func(g *edit.Pass) bool { return g.ID == dc.GroupID(intent.Coordinator) })
		if i >= 0 && all[i].Lost(append([]byte{rowOutcome}, intent.Id...)) {
			for _, table := range intent.Tables {
				inPart(table)
			}
		}
	}
	for intent := range Intents(p) { // without its receipt it lands again
		i := slices.IndexFunc(all, func(g *edit.Pass) bool { return g.ID == dc.GroupID(intent.Target) })
		if i >= 0 && all[i].Lost(receiptKey(uint64(p.ID), intent.Id)) {
			inPart(intent.Rename.Table)
		}
	}
	if !p.Gaps.Kinds(rowPrepared, rowLock, rowIntent, rowLent, rowTable) {
		return
	}
	p.DeleteAll(under([]byte{rowLock}))
	p.DeleteAll(under([]byte{rowLent}))
	counts := relock(p)
	for intent := range Intents(p) {
		p.Set(lentKey(intent.Rename.Table, dc.Route(intent.Rename.From, false)), nil)
		counts.of(intent.Rename.Table).Intents++
	}
	for id, t := range Tables(p, 0) {
		if c := counts.of(id); !t.Dropped && (c.Prepared != t.Prepared || c.Intents != t.Intents) {
			if c.Prepared < t.Prepared || c.Intents < t.Intents {
				inPart(id)
			}
			t.Prepared, t.PreparedBytes, t.Intents = c.Prepared, c.PreparedBytes, c.Intents
			p.Set(tableKey(id), encode(t))
		}
	}
}

// intentCounts has, by table, the counts of a record that concern transactions and renames.
type intentCounts map[uint64]*command.KVTable

func (c intentCounts) of(table uint64) *command.KVTable {
	if c[table] == nil {
		c[table] = &command.KVTable{}
	}
	return c[table]
}

// relock keeps the prepared transactions that are listed and have their record, and locks their rows.
func relock(p *edit.Pass) intentCounts {
	counts, kept := intentCounts{}, &command.KVIntents{}
	p.DeleteAll(under(preparedListKey))
	for _, intent := range Prepared(p) {
		c := &command.KVPrepare{}
		if !load(p, preparedKey(intent.Id), c) {
			continue
		}
		kept.Intents = append(kept.Intents, intent)
		p.Set(preparedKey(intent.Id), encode(c))
		for _, part := range c.Parts {
			for _, key := range TxnKeys(part.Txn) {
				p.Set(lockKey(part.Txn.Table, key), c.Id)
			}
			counts.of(part.Txn.Table).Prepared++
			counts.of(part.Txn.Table).PreparedBytes += part.ReservedBytes
		}
	}
	if len(kept.Intents) > 0 {
		p.Set(preparedListKey, encode(kept))
	}
	for k, txn := range p.Scan(under(claimKey(nil))) {
		if !slices.ContainsFunc(kept.Intents, func(i *command.KVIntent) bool { return bytes.Equal(i.Id, txn) }) {
			p.Delete(k)
			p.Delete(append(claimsPrefix(txn), k[len(claimKey(nil)):]...))
		}
	}
	return counts
}
