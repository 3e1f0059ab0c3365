package kv

import (
	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/storage/command"
)

// A table's quota also bounds its JSON indexes (docs/design/safeguards.md).

// quotaBytes returns what the entries of a row count for.
func quotaBytes(stored []byte, values []jsonfield.Value) (n int64) {
	for _, v := range values {
		n += int64(len(v) + len(stored) - tableBytes)
	}
	return n
}

// indexRoom returns how many more bytes the indexes may take; limited is false without a quota.
func indexRoom(t *command.KVTable) (bytes int64, limited bool) {
	quota := int64(min(t.Safeguards.GetQuotaBytes(), 1<<56))
	bytes = quota * dc.KVIndexQuotaFactor
	for _, ix := range t.Indexes {
		bytes -= ix.EntryBytes
	}
	return bytes, quota > 0 && len(t.Indexes) > 0
}

// IndexesOverQuota tells whether a table's indexes take more than its quota allows.
func IndexesOverQuota(t *command.KVTable) bool {
	room, limited := indexRoom(t)
	return limited && room < 0
}

// checkIndexQuotaPut checks a value that is not staged yet, when nothing else is.
func (s *stage) checkIndexQuotaPut(op string, key, value []byte, old *command.KVRow) error {
	if _, limited := indexRoom(s.Record); !limited {
		return nil
	}
	return s.checkIndexQuota(op, []stagedRow{{stored: rowKey(s.id, key), row: &command.KVRow{Value: value}, old: old}})
}

// checkIndexQuota refuses changes of rows that make the indexes grow beyond the quota.
func (s *stage) checkIndexQuota(op string, rows []stagedRow) error {
	room, limited := indexRoom(s.Record)
	if !limited {
		return nil
	}
	var growth int64
	for _, ix := range s.Record.Indexes {
		for i := 0; i < len(rows) && ix.Spec.Format013 && !ix.Spec.Text; i++ {
			r := rows[i]
			growth += quotaBytes(r.stored, s.indexValues(ix, r.row)) - quotaBytes(r.stored, s.indexValues(ix, r.old))
		}
	}
	if growth <= max(0, room) {
		return nil
	}
	return dc.Errorf(dc.OverQuota, op, "", "the table's indexes would exceed %d times its quota of %d bytes "+
		"(KVIndexQuotaFactor); remove rows, drop an index, or raise the quota in .dc/ctl",
		dc.KVIndexQuotaFactor, s.Record.Safeguards.GetQuotaBytes())
}
