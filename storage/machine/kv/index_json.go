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
	if len(row.GetValue()) == 0 {
		return nil
	}
	path, err := jsonfield.ParsePath(ix.Spec.Field)
	if err != nil {
		panic("kv: the field of an index does not parse: " + err.Error())
	}
	return path.Values(row.Value)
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
	if s.entryBytes <= dc.MaxKVIndexWriteBytes {
		return nil
	}
	n := 0
	for _, r := range s.rows.all {
		key := pathOf(r.stored)
		n += s.arrayBytes(key, r.old, s.Record.Indexes...) + s.arrayBytes(key, r.row, s.Record.Indexes...)
		if n > dc.MaxKVIndexWriteBytes {
			return tooMuchToIndex(op, "the index entries for the arrays in these rows")
		}
	}
	return nil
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
