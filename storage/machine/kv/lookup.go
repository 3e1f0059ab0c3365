package kv

import (
	"bytes"
	"iter"

	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/storage"
	"missingos/storage/command"
)

// A Lookup selects rows by a JSON index.
type Lookup struct {
	Index string
	// Equal selects the rows that have one of these values, in key order.
	Equal []jsonfield.Value
	// Without Equal, a row is selected once for each of its values from Start on and before End, in the order of values
	// and then keys.
	Start, End jsonfield.Value
	// AfterValue and AfterKey are where to continue. Without a key, that is after all rows of the value. With Equal,
	// only the key counts.
	AfterValue jsonfield.Value
	AfterKey   []byte
	Prefix     []byte // of the keys
	Reverse    bool
}

// maxEqual is how many values jsonfield.Matches returns at most.
const maxEqual = 2

// entries are values with the stored keys of their rows.
type entries = iter.Seq2[jsonfield.Value, []byte]

// Lookup yields the selected rows of a part that the viewer may read, each with its value in the index. For every
// other index entry that it passes it yields an empty Entry, so that the caller can stop.
func (t *Table) Lookup(op string, r Rows, p Part, v *Viewer, l Lookup) (iter.Seq[Entry], error) {
	longest := max(len(l.AfterKey), len(l.Prefix), len(l.Start), len(l.End), len(l.AfterValue))
	for _, value := range l.Equal {
		longest = max(longest, len(value))
	}
	if len(l.Equal) > maxEqual || longest > dc.MaxKeyBytes {
		return nil, dc.Errorf(dc.Invalid, op, "",
			"a look-up takes up to %d values, and bounds of up to %d bytes (MaxKeyBytes)", maxEqual, dc.MaxKeyBytes)
	}
	if err := v.CheckPrefix(l.Prefix); err != nil {
		return nil, err
	}
	if t.Index(l.Index).GetSpec().GetText() {
		return nil, dc.Errorf(dc.Invalid, op, "", "index %s is a text index; query it through .dc/search", l.Index)
	}
	ix, err := t.ReadyIndex(op, l.Index)
	if err != nil {
		return nil, err
	}
	return func(yield func(Entry) bool) {
		mayRead := v.Reader(l.Prefix)
		for value, stored := range l.entries(r, t.id, ix.Spec.Id) {
			e := Entry{Key: pathOf(stored), Indexed: value}
			if bytes.HasPrefix(e.Key, l.Prefix) && p.Has(e.Key) {
				e.Row = unlessExpired(r, storedRow(r, t.id, e.Key))
			}
			if e.Row == nil || !mayRead(e.Key, e.Row) {
				e = Entry{}
			}
			if !yield(e) {
				return
			}
		}
	}, nil
}

// Reader returns a test of whether the caller, who has named a prefix, may list and read a present row. Rows may come
// in any order.
func (v *Viewer) Reader(prefix []byte) func(key []byte, row *command.KVRow) bool {
	var g *Guard
	if v != nil {
		g = v.guard(v.now)
	}
	return func(key []byte, row *command.KVRow) bool {
		return g.reach(key, namedBy(prefix)) == nil && g.require(key, row, dc.MayRead) == nil
	}
}

func (l Lookup) entries(r storage.Reader, table, index uint64) entries {
	// resumed yields the entries of a span that come after the position, if that is at a value.
	resumed := func(span storage.Span, at jsonfield.Value) entries {
		span.KeysOnly, span.Reverse = true, l.Reverse
		passed := under(valuePrefix(table, index, at))
		if len(l.AfterKey) > 0 {
			passed.Start = entryKey(table, index, at, rowKey(table, l.AfterKey))
			passed.End = append(bytes.Clone(passed.Start), 0)
		}
		if at != "" && l.Reverse {
			narrow(&span, storage.Span{End: passed.Start})
		} else if at != "" {
			narrow(&span, storage.Span{Start: passed.End, End: span.End})
		}
		return entriesIn(r, span)
	}
	equal := func(v jsonfield.Value) entries {
		span := under(entryKey(table, index, v, partialKey(table, l.Prefix)))
		if len(l.AfterKey) == 0 {
			v = ""
		}
		return resumed(span, v)
	}
	switch len(l.Equal) {
	case 0:
		span := storage.Span{Start: valuePrefix(table, index, l.Start), End: valuePrefix(table, index, l.End)}
		return resumed(span, l.AfterValue)
	case 1:
		return equal(l.Equal[0])
	}
	return mergeByRow(equal(l.Equal[0]), equal(l.Equal[1]), l.Reverse)
}

func entriesIn(r storage.Reader, span storage.Span) entries {
	return func(yield func(jsonfield.Value, []byte) bool) {
		if bytes.Compare(span.Start, span.End) < 0 {
			r.Scan(span)(func(k, _ []byte) bool { return yield(takeEntry(k)) })
		}
	}
}

// mergeByRow merges entries that are in the order of their rows. A row that is in both comes once.
func mergeByRow(a, b entries, reverse bool) entries {
	return func(yield func(jsonfield.Value, []byte) bool) {
		next, stop := iter.Pull2(b)
		defer stop()
		otherValue, other, more := next()
		for value, row := range a {
			for ; more; otherValue, other, more = next() {
				order := bytes.Compare(other, row)
				if order != 0 && order > 0 != reverse {
					break
				}
				if order != 0 && !yield(otherValue, other) {
					return
				}
			}
			if !yield(value, row) {
				return
			}
		}
		for more && yield(otherValue, other) {
			otherValue, other, more = next()
		}
	}
}
