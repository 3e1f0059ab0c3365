package kv

import (
	"bytes"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// The entries of JSON indexes: one empty record for each value of each row.

const indexPrefixBytes = tableBytes + 8

// valuePrefix is the prefix of the entries of one value.
func valuePrefix(table, index uint64, v jsonfield.Value) []byte {
	return tuple.AppendString(indexPrefix(rowEntry, table, index), v)
}

func entryKey(table, index uint64, v jsonfield.Value, stored []byte) []byte {
	return append(valuePrefix(table, index, v), stored[tableBytes:]...)
}

// takeEntry is entryKey's inverse.
func takeEntry(k []byte) (_ jsonfield.Value, stored []byte) {
	v, row, ok := tuple.TakeString(k[indexPrefixBytes:])
	if !ok {
		panic("kv: an index entry does not decode")
	}
	return jsonfield.Value(v), slices.Concat([]byte{rowRow}, k[1:tableBytes], row)
}

// indexValues returns the values that a row has in a JSON index, in order. The row may be nil.
func (t *Table) indexValues(ix *command.KVIndex, row *command.KVRow) []jsonfield.Value {
	if leftOut(ix, row) {
		return nil
	}
	return fieldOf(ix).Values(row.Value)
}

func leftOut(ix *command.KVIndex, row *command.KVRow) bool {
	return len(row.GetValue()) == 0 || row.Temporary && ix.Spec.Unique
}

func fieldOf(ix *command.KVIndex) jsonfield.Path {
	path, err := jsonfield.ParsePath(ix.Spec.Field)
	if err != nil {
		panic("kv: the field of an index does not parse: " + err.Error())
	}
	return path
}

// overfull tells whether a row has values that a unique index cannot hold.
func overfull(ix *command.KVIndex, row *command.KVRow) bool {
	return ix.Spec.Unique && !leftOut(ix, row) && fieldOf(ix).Overfull(row.Value)
}

// updateEntries writes only the entries that differ between the old row and the new one.
func (s *stage) updateEntries(ix *command.KVIndex, stored []byte, old, now *command.KVRow) {
	before, after := s.indexValues(ix, old), s.indexValues(ix, now)
	if old != nil && len(before) == 0 {
		ix.Skipped--
	}
	if now != nil && len(after) == 0 {
		ix.Skipped++
	}
	if ix.Spec.Format013 {
		ix.EntryBytes += quotaBytes(stored, after) - quotaBytes(stored, before)
		if overfull(ix, old) {
			ix.Overfull--
		}
		if overfull(ix, now) {
			ix.Overfull++
		}
	}
	for _, v := range before {
		if _, stays := slices.BinarySearch(after, v); !stays {
			s.tx.Delete(entryKey(s.id, ix.Spec.Id, v, stored))
		}
	}
	for _, v := range after {
		if _, stays := slices.BinarySearch(before, v); !stays {
			s.tx.Set(entryKey(s.id, ix.Spec.Id, v, stored), nil)
		}
	}
}

// entryOverheadBytes is what an entry counts for beside its row's key.
const entryOverheadBytes = 64

// arrayBytes returns the size of the entries that arrays add to a row's first. Each repeats the row's key, so they can
// be far larger than the command. Those of one change never reach dc.MaxKVIndexWriteBytes.
func (t *Table) arrayBytes(key []byte, row *command.KVRow, indexes ...*command.KVIndex) (n int) {
	for _, ix := range indexes {
		if !ix.Spec.Text && bytes.IndexByte(row.GetValue(), '[') >= 0 {
			n += max(0, len(t.indexValues(ix, row))-1) * (len(key) + entryOverheadBytes)
		}
	}
	return n
}

// estimateEntries adds an upper bound of arrayBytes to s.entryBytes. It parses nothing, because a transaction can
// change one large row hundreds of times.
func (s *stage) estimateEntries(key []byte, row *command.KVRow) {
	if _, rest, hasArray := bytes.Cut(row.GetValue(), []byte("[")); hasArray {
		values := min(bytes.Count(rest, []byte(",")), dc.MaxKVIndexValues)
		s.entryBytes += values * len(s.Record.Indexes) * (len(key) + entryOverheadBytes)
	}
}

// checkEntries counts exactly only if the estimate is over the limit.
func (s *stage) checkEntries(op string) error {
	mayBeTooMany := s.format013 && s.entryBytes > dc.MaxKVChangeEntries*entryOverheadBytes
	if s.entryBytes <= dc.MaxKVIndexWriteBytes && !mayBeTooMany {
		return nil
	}
	n, entries := 0, 0
	for _, r := range s.rows.all {
		key := pathOf(r.stored)
		size := s.arrayBytes(key, r.old, s.Record.Indexes...) + s.arrayBytes(key, r.row, s.Record.Indexes...)
		if n += size; n > dc.MaxKVIndexWriteBytes {
			return tooMuchToIndex(op, "the index entries for the arrays in these rows")
		}
		if entries += size / (len(key) + entryOverheadBytes); s.format013 && entries > dc.MaxKVChangeEntries {
			return dc.Errorf(dc.TooLarge, op, "", "the arrays in these rows have more than %d index entries "+
				"(MaxKVChangeEntries); change fewer rows at once", dc.MaxKVChangeEntries)
		}
	}
	return nil
}

// entriesOf returns how many entries a row costs the JSON indexes. One that an index skips must be parsed all the same.
func (t *Table) entriesOf(row *command.KVRow) (n int) {
	for _, ix := range t.Record.Indexes {
		if !ix.Spec.Text && row != nil {
			n += 1 + t.arrayBytes(nil, row, ix)/entryOverheadBytes
		}
	}
	return n
}

// CheckLoadEntries refuses a load of several rows that would keep the group busy for long. The mount then divides it.
func (t *Table) CheckLoadEntries(r Rows, c *command.KVLoad) error {
	if len(t.Record.Indexes) == 0 {
		return nil
	}
	rows, _ := pairsOf("", c) // the machine refuses a bad load
	n := 0
	for _, p := range rows {
		if n += t.entriesOf(&command.KVRow{Value: p.Value}); len(p.Key) <= dc.MaxKeyBytes {
			n += t.entriesOf(storedRow(r, t.id, p.Key))
		}
		if n > dc.MaxKVLoadEntries && len(rows) > 1 {
			return dc.Errorf(dc.TooLarge, "kv.load", "",
				"these rows have more than %d index entries (MaxKVLoadEntries); load fewer at once", dc.MaxKVLoadEntries)
		}
	}
	return nil
}

// IndexingBytes returns what a record counts for in a page of a move beside its size, since the target must index it.
func IndexingBytes(table *command.KVTable, rec *command.KVRecord) int {
	if len(table.Indexes) == 0 || rec.Key[0] != rowRow || rec.Gone {
		return 0
	}
	const bytesPerEntry = 8
	return (&Table{Record: table}).entriesOf(decodeRow(rec.Value)) * bytesPerEntry
}

// checkReplaced bounds the old values that a command keeps in memory and parses. It follows each staged change.
func (s *stage) checkReplaced(op string) error {
	if s.rows.oldBytes > dc.MaxKVIndexWriteBytes {
		return tooMuchToIndex(op, "the old values of these indexed rows")
	}
	return nil
}

func tooMuchToIndex(op, what string) error {
	return dc.Errorf(dc.TooLarge, op, "", "%s exceed %d MiB (MaxKVIndexWriteBytes); change fewer rows at once",
		what, dc.MaxKVIndexWriteBytes/dc.MiB)
}
