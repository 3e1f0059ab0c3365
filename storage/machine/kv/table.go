package kv

import (
	"bytes"
	"iter"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// A Table is what one group has of a table in one state: its record, and its ranges as they are asked for. Not for concurrent use.
type Table struct {
	// Record is the table's; only a stage changes it.
	Record *command.KVTable
	// Known is false if the group has never stored anything of the table.
	Known bool

	r       storage.Reader
	id      uint64
	bounds  bounds
	indexed bool              // bounds were stored
	ranges  map[string]*Range // read so far, by start
	last    *Range            // asked for last
}

// A Range is a range of a table, or a gap between those of one group: the routes from Start on and before End; empty is no bound.
type Range struct {
	*command.KVRange
	End []byte

	changed bool
}

// Open reads a table's record; dc.NotFound if it was dropped, also into the trash.
func Open(r storage.Reader, op string, id uint64) (*Table, error) { return openTable(r, op, id, false) }

func openTable(r storage.Reader, op string, id uint64, seesTrash bool) (*Table, error) {
	t := &Table{Record: &command.KVTable{}, r: r, id: id, ranges: map[string]*Range{}}
	if t.Known = loadRecord(r, id, t.Record); t.Record.Dropped || t.Record.Safeguards.InTrash() && !seesTrash {
		return nil, dropped(op)
	}
	if t.Record.Ranges == 0 {
		t.ranges[""] = &Range{KVRange: &command.KVRange{Id: 1, Epoch: 1, Rows: int64(t.Record.Rows), Bytes: int64(t.Record.Bytes)}}
		return t, nil
	}
	if t.bounds, t.indexed = r.Get(boundsKey(id)); !t.indexed && t.Record.Ranges > 1 { // split by commands of version 1
		for k := range r.Scan(keysUnder(rangeKey(id, nil))) {
			if start, _, ok := tuple.TakeString(k[tableBytes:]); ok {
				t.bounds = t.bounds.with(start)
			}
		}
	}
	return t, nil
}

func dropped(op string) error { return dc.Errorf(dc.NotFound, op, "", "the table was dropped") }

// Route gives the route of a key.
func (t *Table) Route(key []byte) []byte { return dc.Route(key, t.Record.Hashed) }

// RangeAt gives the range, or the gap, that a route is in.
func (t *Table) RangeAt(route []byte) *Range {
	if t.last != nil && t.last.Span().Has(route) {
		return t.last
	}
	start, end, _ := t.bounds.around(route)
	g := t.ranges[string(start)]
	if g == nil {
		if g = (&Range{KVRange: &command.KVRange{}}); !load(t.r, rangeKey(t.id, start), g.KVRange) {
			panic("kv: a table lacks the record of one of its ranges")
		}
		t.ranges[string(start)] = g
	}
	g.End, t.last = end, g
	return g
}

// Ranges yields the ranges and gaps that a span of routes touches, in order.
func (t *Table) Ranges(s Span) iter.Seq[*Range] {
	return func(yield func(*Range) bool) {
		for g := t.RangeAt(s.Start); yield(g) && len(g.End) > 0 && s.Has(g.End); {
			g = t.RangeAt(g.End)
		}
	}
}

// Span gives its bounds.
func (g *Range) Span() Span { return Span{g.Start, g.End} }

// Readable tells whether this group answers for the range.
func (g *Range) Readable() bool { return g.writable() || g.State == command.KVRange_FROZEN }

func (g *Range) writable() bool {
	return g.State == command.KVRange_SERVED || g.State == command.KVRange_LEAVING
}

// Joins tells whether a split at a route would part rows that a transaction has named together.
func (g *Range) Joins(route []byte) bool {
	return bytes.Compare(g.JoinedFrom, route) < 0 && bytes.Compare(route, g.JoinedTo) <= 0
}

// Readable answers dc.WrongEpoch unless this group can tell what a key is now.
func (t *Table) Readable(op string, key []byte) error {
	if g := t.RangeAt(t.Route(key)); !g.Readable() {
		return notServed(op, key, g)
	}
	return t.notLent(op, key)
}

// writable answers dc.WrongEpoch unless this group may change the keys now. It is asked when a command is applied, not when it is proposed: a range
// may leave in between, and the refusal must be the request's recorded answer, so that its client may send it elsewhere.
func (t *Table) writable(op string, keys ...[]byte) error {
	for _, key := range keys {
		if g := t.RangeAt(t.Route(key)); !g.writable() {
			return notServed(op, key, g)
		}
		if err := t.notLent(op, key); err != nil {
			return err
		}
	}
	return nil
}

func notServed(op string, key []byte, g *Range) error {
	if g.State == command.KVRange_AWAY || g.State == command.KVRange_LEFT {
		return dc.Errorf(dc.WrongEpoch, op, shorten(key), "its range is in another group")
	}
	return dc.Errorf(dc.WrongEpoch, op, shorten(key), "its range, of epoch %d, is moving between groups", g.Epoch)
}

// bounds are the starts of a table's ranges but the first, in order, each after a slash, which no route has. They are stored apart from the ranges'
// records, whose totals change with every write: to find one of those by a scan, Badger would walk through all its versions.
type bounds []byte

// around gives the bounds of the range that a route is in, and where in b its start ends.
func (b bounds) around(route []byte) (start, end []byte, at int) {
	for hi := len(b); at < hi; {
		i, j := at+bytes.LastIndexByte(b[at:(at+hi)/2+1], '/'), hi
		if n := bytes.IndexByte(b[i+1:hi], '/'); n >= 0 {
			j = i + 1 + n
		}
		if bound := b[i+1 : j : j]; bytes.Compare(bound, route) <= 0 {
			start, at = bound, j
		} else {
			end, hi = bound, i
		}
	}
	return start, end, at
}

func (b bounds) with(start []byte) bounds {
	_, _, at := b.around(start)
	return bytes.Join([][]byte{b[:at], {'/'}, start, b[at:]}, nil)
}

func (b bounds) without(start []byte) bounds {
	_, _, at := b.around(start)
	return bytes.Join([][]byte{b[:at-len(start)-1], b[at:]}, nil)
}

// before gives the start of the range that ends at a bound.
func (b bounds) before(bound []byte) []byte {
	start, _, _ := b.without(bound).around(bound)
	return start
}

// Tables yields the records of the tables after an id, dropped ones too until they are folded.
func Tables(r storage.Reader, after uint64) iter.Seq2[uint64, *command.KVTable] {
	return func(yield func(uint64, *command.KVTable) bool) {
		for k, v := range r.Scan(storage.Span{Start: tableKey(after + 1), End: []byte{rowTable + 1}}) {
			t := &command.KVTable{}
			decode(v, t)
			if id, _, _ := tuple.TakeUint(k[1:]); !yield(id, t) {
				return
			}
		}
	}
}

// TableRecord reads the record of a table, dropped or not.
func TableRecord(r storage.Reader, table uint64) *command.KVTable { return loadTable(r, table) }
