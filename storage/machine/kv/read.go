package kv

import (
	"bytes"
	"iter"

	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// An Entry is a name in a directory, or a row of a scan.
type Entry struct {
	Key []byte // a name, or the whole key
	Row *command.KVRow

	Indexed jsonfield.Value // by which a look-up has found the row
}

// Row reads a row or directory; nil if there is none. A directory that exists only by the rows below it has no owner and no times.
func Row(r Rows, table uint64, key []byte) *command.KVRow {
	return unlessExpired(r, rowOrExpired(r, table, key))
}

func rowOrExpired(r Rows, table uint64, key []byte) *command.KVRow {
	if stored, ok := r.Get(rowKey(table, key)); ok {
		row := decodeRow(stored)
		row.Size = uint64(len(row.Value))
		return row
	}
	for range r.Scan(keysUnder(rowKey(table, key))) {
		return impliedDir()
	}
	return nil
}

func impliedDir() *command.KVRow { return &command.KVRow{Dir: true, Mode: 0o755} }

// List gives up to limit children of a directory ("" for the table) in name order, strictly after a name; values are left out.
func List(r Rows, table uint64, dir, after []byte, limit int) []Entry {
	prefix := dirKey(table, dir)
	start := prefix
	if len(after) > 0 {
		start = tuple.PrefixEnd(tuple.AppendString(bytes.Clone(prefix), after))
	} else if len(dir) > 0 {
		start = append(bytes.Clone(prefix), 0) // past the directory's own mark: the segments below begin with some byte
	}
	var out []Entry
	for start != nil && len(out) < limit {
		out, start = children(r, prefix, start, out, limit)
	}
	return out
}

// children appends those from start on, up to the first directory, and tells where to go on past all that is below that; nil at the end.
func children(r Rows, prefix, start []byte, out []Entry, limit int) (_ []Entry, next []byte) {
	for k, v := range r.Scan(storage.Span{Start: start, End: tuple.PrefixEnd(prefix)}) {
		name, rest, fine := tuple.TakeString(k[len(prefix):])
		if !fine {
			panic("kv: a row's key does not decode")
		}
		e := Entry{Key: name, Row: impliedDir()}
		if len(rest) == 0 {
			if e.Row = decodeRow(v); expired(r, e.Row) {
				continue
			}
			e.Row.Size, e.Row.Value = uint64(len(e.Row.Value)), nil
		}
		if out = append(out, e); e.Row.Dir || len(out) == limit {
			return out, tuple.PrefixEnd(k[:len(k)-len(rest)])
		}
	}
	return out, nil
}

// A ScanSpec says which rows to scan; empty bounds are none.
type ScanSpec struct {
	From, To, Prefix []byte
	After            []byte // in the order of the scan
	Reverse          bool
}

// Scan yields the rows (not directories) of a table in key order.
func Scan(r Rows, table uint64, s ScanSpec) iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		scanRecords(r, table, s)(func(e Entry) bool { return e.Row.Dir || yield(e) })
	}
}

// scanRecords is Scan with the directories that have a record.
func scanRecords(r Rows, table uint64, s ScanSpec) iter.Seq[Entry] {
	span := under(partialKey(table, s.Prefix))
	span.Reverse = s.Reverse
	if len(s.From) > 0 {
		if from := rowKey(table, s.From); bytes.Compare(from, span.Start) > 0 {
			span.Start = from
		}
	}
	if len(s.To) > 0 {
		if to := rowKey(table, s.To); span.End == nil || bytes.Compare(to, span.End) < 0 {
			span.End = to
		}
	}
	switch after := rowKey(table, s.After); {
	case len(s.After) == 0:
	case s.Reverse && bytes.Compare(after, span.End) < 0:
		span.End = after
	case !s.Reverse && bytes.Compare(after, span.Start) >= 0:
		span.Start = append(after, 0)
	}
	return func(yield func(Entry) bool) {
		if bytes.Compare(span.Start, span.End) >= 0 {
			return
		}
		for k, v := range r.Scan(span) {
			row := decodeRow(v)
			if expired(r, row) {
				continue
			}
			row.Value = bytes.Clone(row.Value)
			if !yield(Entry{Key: pathOf(k), Row: row}) {
				return
			}
		}
	}
}

// Totals reads a table's record and the group's revision.
func Totals(r storage.Reader, table uint64) (*command.KVTable, dc.Revision) {
	return loadTable(r, table), dc.Revision(loadState(r).Revision)
}
