package kv

import (
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/idset"
)

// The id of a dropped table is refused for ever, because a group makes any table that it does not know. From format
// 0.16 on that takes one bit instead of a record.

var foldedPrefix = []byte{rowFolded}

func isFolded(r storage.Reader, table uint64) bool { return idset.Has(r, foldedPrefix, table) }

// loadRecord reads a table's record, or makes up that of a folded one. It returns false for an unknown table.
func loadRecord(r storage.Reader, table uint64, t *command.KVTable) bool {
	if load(r, tableKey(table), t) {
		return true
	}
	t.Dropped = isFolded(r, table)
	t.Swept = t.Dropped
	return t.Dropped
}

// Foldable tells whether nothing is left to do for a dropped table.
func Foldable(t *command.KVTable) bool { return t.Swept && (t.Home != 0 || t.Told >= t.Edition) }

func fold(tx storage.Tx, c *command.KVFold) *command.KVResult {
	for _, id := range c.Tables {
		if Foldable(loadTable(tx, id)) {
			tx.Delete(tableKey(id))
			idset.Add(tx, foldedPrefix, id)
		}
	}
	return &command.KVResult{}
}
