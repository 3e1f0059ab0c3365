package kv

import (
	"bytes"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// What one command removes, and reads for that.
const (
	sweepRows  = 512
	sweepBytes = 8 * dc.MiB
)

// Dropped is emitted when a table is dropped.
type Dropped struct{ Table uint64 }

// drop sets a table's tombstone. Doing it again is fine. That it is empty only a group can tell that has all its ranges.
// The result has More if the drop has only noted its remover, and must be repeated.
func (a applier) drop(c *command.KVDrop) (*command.KVResult, error) {
	const op = "kv.drop"
	s, err := a.stage(op, c.Table)
	if err != nil {
		return &command.KVResult{}, nil
	}
	if c.OnlyIfEmpty {
		if _, err := s.Part(op, nil); err != nil && s.noteRemover(c.Remover) {
			a.tx.Set(tableKey(c.Table), encode(s.Record))
			return &command.KVResult{More: true}, nil
		} else if err != nil {
			return nil, err
		}
		if _, empty, err := s.onlyExpired(op, nil); err != nil {
			return nil, err
		} else if !empty {
			return nil, dc.Errorf(dc.NotEmpty, op, "", dc.TableHasRows)
		}
		if s.Record.Prepared > 0 {
			return nil, dc.Errorf(dc.WrongEpoch, op, "", "a transaction is using the table")
		}
	}
	if s.Record.Safeguards.UsesTrash() {
		if err := s.beginRestoring(c); err != nil {
			return nil, err
		}
		return storeTrashState(a.tx, c.Table, s.Record, s.Record.Safeguards.Trashed(a.tx.Clock())), nil
	}
	return bury(a.tx, c.Table, loadTable(a.tx, c.Table)), nil
}

func bury(tx storage.Tx, id uint64, t *command.KVTable) *command.KVResult {
	t.Dropped, t.MtimeMs = true, tx.Clock()
	newEdition(tx, id, t)
	tx.Set(tableKey(id), encode(t))
	tx.Emit(Dropped{Table: id})
	return &command.KVResult{}
}

// sweep removes some rows of a dropped table.
func (a applier) sweep(c *command.KVSweep) (*command.KVResult, error) {
	t := loadTable(a.tx, c.Table)
	if !t.Dropped {
		return nil, dc.Errorf(dc.Invalid, "kv.sweep", "", "table %d was not dropped", c.Table)
	}
	if isFolded(a.tx, c.Table) {
		return &command.KVResult{}, nil
	}
	var spans []storage.Span
	kinds := []byte{rowRow, rowUndo, rowMark, rowVersion, rowRemoved, rowLent, rowPack}
	for _, kind := range append(kinds, indexKinds...) {
		span := under(retag(kind, tablePrefix(c.Table)))
		span.KeysOnly = a.nowMs == 0 || kind != rowRow && kind != rowPack
		spans = append(spans, span)
	}
	var keys, expiries [][]byte
	more := false
	size := 0
	stored := a.tx.Tx // packs go as wholes
	for k, v := range walk(stored, spans, t.Cursor) {
		if more = len(keys)+len(expiries) >= sweepRows || size > sweepBytes; more {
			break
		}
		if keys = append(keys, bytes.Clone(k)); a.nowMs != 0 && (k[0] == rowRow || k[0] == rowPack) {
			expiries, size = appendExpiries(expiries, c.Table, k, v), size+len(v)
		}
	}
	if !more {
		for k := range a.tx.Scan(keysUnder(rangeKey(c.Table, nil))) {
			keys = append(keys, bytes.Clone(k))
		}
		keys = append(keys, boundsKey(c.Table), extentKey(tablePrefix(c.Table)))
		if a.nowMs != 0 && t.TrimMs != 0 {
			keys, t.TrimMs = append(keys, expiryKey(t.TrimMs, c.Table, nil)), 0
		}
		t.Rows, t.Bytes, t.Ranges, t.Cursor, t.Swept = 0, 0, 0, nil, true
		t.Indexes, t.DroppedIndexes, t.RemovedStepMs = nil, nil, 0
	} else if a.version > 1 { // or each command would pass over all that those before it have deleted
		t.Cursor = keys[len(keys)-1]
	}
	for _, k := range append(keys, expiries...) {
		stored.Delete(k)
	}
	a.tx.Set(tableKey(c.Table), encode(t))
	return &command.KVResult{More: more}, nil
}

// appendExpiries appends the entries that a stored row, or the rows of a pack, have in the index of expiries.
func appendExpiries(entries [][]byte, table uint64, record, value []byte) [][]byte {
	add := func(stored, row []byte) {
		if atMs := decodeRow(row).ExpiresMs; atMs != 0 {
			entries = append(entries, expiryKey(atMs, table, pathOf(stored)))
		}
	}
	if record[0] == rowRow {
		add(record, value)
		return entries
	}
	p := pack{record, value}
	for row := range p.rows() {
		add(p.appendKey(nil, row), p.appendRow(nil, row))
	}
	return entries
}
