package kv

import (
	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// The quota and the trash of a table (docs/design/safeguards.md).

// Trashed is emitted when a table goes to the trash.
type Trashed struct{ Table uint64 }

// growth is by how many bytes a table grows if value replaces old, which may be nil.
func growth(key, value []byte, old *command.KVRow) int {
	if old == nil {
		return len(key) + len(value)
	}
	return len(value) - len(old.Value)
}

// checkQuota refuses a growth that is not staged yet.
func (s *stage) checkQuota(op string, key []byte, growthBytes int) error {
	return s.checkGrowth(op, key, s.Record.Bytes, growthBytes)
}

// checkStaged refuses what was staged since the table had beforeBytes.
func (s *stage) checkStaged(op string, beforeBytes uint64) error {
	if err := s.checkEntries(op); err != nil {
		return err
	}
	return s.checkGrowth(op, nil, beforeBytes, int(s.Record.Bytes-beforeBytes))
}

func (s *stage) checkGrowth(op string, key []byte, beforeBytes uint64, growthBytes int) error {
	quota, used := s.Record.Safeguards.GetQuotaBytes(), beforeBytes+s.elsewhereBytes+s.Record.PreparedBytes
	if quota == 0 || growthBytes <= 0 || used+uint64(growthBytes) <= quota {
		return nil
	}
	return dc.Errorf(dc.OverQuota, op, shorten(key),
		"the table has %d bytes, and %d more exceed its quota of %d; remove rows, or raise the quota in .dc/ctl",
		used, growthBytes, quota)
}

// mayUndo tells whether an old value may be put back whatever the quota. The first write of the failed replacement has
// freed its space, which may have been taken since, or have been above the quota.
func (s *stage) mayUndo() bool {
	t := s.Record
	return t.Bytes+dc.MaxValueBytes <= max(t.Safeguards.GetQuotaBytes(), t.BytesAtQuota)+dc.KVUndoOverQuotaBytes
}

// seesTrash tells whether a command applies to a table in the trash. Moves and renames between groups must end there
// as usual, or a restore would lack a range or keep a row blocked.
func seesTrash(c *command.KVCommand) bool {
	switch c.Op.(type) {
	case *command.KVCommand_Tell, *command.KVCommand_Settle, *command.KVCommand_Expire, *command.KVCommand_Purge,
		*command.KVCommand_RemovedStep:
		return true
	case *command.KVCommand_UniqueStep:
		return c.GetUniqueStep().Index == 0
	case *command.KVCommand_MoveStep:
		return c.GetMoveStep().Step != command.KVMoveStep_LEAVE
	}
	return false
}

// setSafeguards changes a table's record, which the caller stores.
func setSafeguards(tx storage.Tx, id uint64, t *command.KVTable, next *command.Safeguards) {
	if next.GetQuotaBytes() != t.Safeguards.GetQuotaBytes() {
		t.BytesAtQuota = t.Bytes
		resumeIndexing(tx, id, t)
	}
	if t.RemovedStepMs != 0 && next.GetTrashMs() == 0 {
		t.RemovedStepMs = tx.Clock()
		tx.Emit(RemovedDue{id, t.RemovedStepMs})
	}
	switch was := t.Safeguards.InTrash(); {
	case next.InTrash() && !was:
		tx.Emit(Trashed{id})
		tx.Emit(Changed{id}) // ends watches
	case was && !next.InTrash(): // the leader has left its ranges alone meanwhile
		tx.Emit(Abandoned{id})
		resumeIndexing(tx, id, t)
		tx.Emit(Resized{id, tx.Clock()})
	}
	t.Safeguards = next
}

// storeTrashState moves a table into the trash or out of it, at its home.
func storeTrashState(tx storage.Tx, id uint64, t *command.KVTable, next *command.Safeguards) *command.KVResult {
	setSafeguards(tx, id, t, next)
	newEdition(tx, id, t)
	tx.Set(tableKey(id), encode(t))
	return &command.KVResult{}
}

// endTrash may be repeated.
func endTrash(tx storage.Tx, c *command.EndTrash) (*command.KVResult, error) {
	t := loadTable(tx, c.Id)
	if t.Dropped {
		return &command.KVResult{}, nil
	}
	next, err := t.Safeguards.Ended(c)
	if err != nil {
		return nil, err
	}
	if c.Restore && t.Restoring {
		return nil, dc.Errorf(dc.Busy, "kv.restore", "", "the table's removed rows are still being put back")
	}
	if c.Restore {
		return storeTrashState(tx, c.Id, t, next), nil
	}
	t.Safeguards = nil
	return bury(tx, c.Id, t), nil
}
