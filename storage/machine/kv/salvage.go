package kv

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/tuple"
)

// maxReportedRanges of a table's keys are named for each group and kind of row. The last one covers all others.
const maxReportedRanges = 8

// A salvagedTable is what one group of a damaged backup has of a table (docs/design/restore.md#damage).
type salvagedTable struct {
	edit.Group
	id      uint64
	report  func(problem string)
	counted bool   // its record has survived
	rows    uint64 // by that
	// The record does not count a range that is arriving, although it may be the group's already.
	arriving bool
	reset    bool // its ranges are lost, and one stands for all
}

// GapsFor returns the gaps in the rows that [NeededFor] selects, which are all that [SalvageRows] uses.
func GapsFor(table uint64, gaps storage.Gaps) (needed storage.Gaps) {
	for kind := byte('a'); kind <= 'z'; kind++ {
		prefix := []byte{kind}
		if !NeededFor(table)(prefix) {
			prefix = tuple.AppendUint(prefix, table)
		}
		if NeededFor(table)(prefix) {
			needed = append(needed, gaps.Within(under(prefix))...)
		}
	}
	return needed
}

// TableIDs lists the tables of which a group has a record or rows, but for dropped ones, with their homes.
func TableIDs(g storage.GroupState) map[uint64]dc.GroupID {
	all := map[uint64]dc.GroupID{}
	for _, kind := range []byte{rowRow, rowPack, rowTable} {
		for span, more := keysUnder([]byte{kind}), true; more; {
			more = false
			for k := range g.Scan(span) {
				id, _, _ := tuple.TakeUint(k[1:])
				if t := loadTable(g, id); t.Home != 0 && !t.Dropped {
					all[id] = dc.GroupID(t.Home)
				} else if !t.Dropped {
					all[id] = g.Group
				}
				span.Start, more = tuple.PrefixEnd(k[:tableBytes]), true
				break
			}
		}
	}
	return all
}

// SalvageRows makes the rows, ranges and counts of some tables consistent in all kv groups, and reports what they have
// lost. That is enough for [OwnRows].
func SalvageRows(groups []edit.Group, tables map[uint64]edit.Named, floor uint64, report edit.Report) {
	var damaged []*salvagedTable
	for i, g := range groups {
		for _, id := range slices.Sorted(maps.Keys(tables)) {
			if len(GapsFor(id, g.Gaps)) == 0 {
				continue
			}
			t := &salvagedTable{Group: g, id: id, report: func(problem string) { report(tables[id].Path, problem) }}
			edit.Over(groups, func(all []*edit.Pass) {
				if t.open(all[i], all, tables[id].Home) {
					damaged = append(damaged, t)
				}
			})
		}
	}
	agreeOnRanges(groups, damaged, floor)
	for _, t := range damaged {
		if t.reset || t.lacksRows() {
			t.Pass(t.recount)
		}
	}
	for i := range groups {
		edit.Over(groups, func(all []*edit.Pass) { salvageIntents(all[i], all, tables, report) })
	}
}

func (t *salvagedTable) lacksRows() bool { return lacksRows(t.Gaps, t.id) }

func lacksRows(gaps storage.Gaps, table uint64) bool {
	return gaps.Under(tablePrefix(table)) || gaps.Under(retag(rowPack, tablePrefix(table)))
}

// open gives the table a record, ranges and an extent of packs. It tells whether the group has the table.
func (t *salvagedTable) open(p *edit.Pass, all []*edit.Pass, home dc.GroupID) bool {
	record, member, shared := &command.KVTable{}, false, false
	t.counted = loadRecord(p, t.id, record)
	for _, other := range all {
		theirs := loadTable(other, t.id)
		member = member || slices.Contains(theirs.Members, uint64(p.ID))
		shared = shared || theirs.Home != 0 || len(theirs.Members) > 0
	}
	ranges, moving := uint32(0), false
	for _, v := range p.Scan(under(rangeKey(t.id, nil))) {
		g := &command.KVRange{}
		decode(v, g)
		ranges++
		t.arriving = t.arriving || g.State == command.KVRange_ARRIVING
		moving = moving || g.State == command.KVRange_LEAVING || g.State == command.KVRange_FROZEN ||
			g.State == command.KVRange_RELEASED
	}
	if !t.counted {
		_, hasRows := TableIDs(storage.GroupState{Reader: p})[t.id]
		if !p.Lost(tableKey(t.id)) || home != p.ID && !member && !hasRows {
			return false
		} else if !shared {
			t.report("may have lost its settings, such as indexes, time to live, quota and safeguards")
		}
		record.Auto = true
	} else if record.Dropped {
		return false
	}
	t.rows, t.reset = record.Rows, !t.counted || ranges < record.Ranges || moving && p.Lost(outgoingKey)
	if t.reset {
		whole := &command.KVRange{Id: record.LastRange + 1, Epoch: 1}
		if shared { // agreeOnRanges gives it what no other group serves, and the rest is purged
			whole.State = command.KVRange_LEFT
		}
		record.Ranges, record.LastRange, record.Rows, record.Bytes, record.Leaving = 1, whole.Id, 0, 0, false
		p.DeleteAll(under(rangeKey(t.id, nil)))
		p.Delete(boundsKey(t.id))
		if Outgoing(p).GetTable() == t.id {
			p.Delete(outgoingKey)
		}
		p.Set(rangeKey(t.id, nil), encode(whole))
		p.Set(tableKey(t.id), encode(record))
	}
	t.measurePacks(p)
	return true
}

func (t *salvagedTable) measurePacks(p *edit.Pass) {
	packs := retag(rowPack, tablePrefix(t.id))
	if !p.Gaps.Under(packs) && !p.Lost(extentKey(packs)) {
		return
	}
	e := loadExtent(p, packs)
	e.rows = 0
	for k, v := range p.Scan(under(packs)) {
		pk, last := pack{k, v}, retag(rowRow, k)
		for r := range pk.rows() {
			if e.rows++; e.least == nil {
				e.least = pk.appendKey(nil, r)
			}
		}
		if e.least == nil {
			e.least = last
		}
		if bytes.Compare(last, e.greatest) > 0 {
			e.greatest = last
		}
	}
	if e.least != nil {
		t.Do(e.store)
	}
}

// agreeOnRanges recovers one group at a time, first those that have lost ranges, so that no other takes theirs.
func agreeOnRanges(groups []edit.Group, damaged []*salvagedTable, floor uint64) {
	recovered, resets := map[dc.GroupID]bool{}, map[uint64]int{}
	recoverGroup := func(g edit.Group) {
		if !recovered[g.ID] {
			recovered[g.ID] = true
			edit.Over(groups, func(all []*edit.Pass) {
				g.Do(func(tx storage.Tx) { Recover(tx, g.ID, edit.States(all, g.ID), floor) })
			})
		}
	}
	for _, t := range damaged {
		if !t.reset {
			continue
		}
		if resets[t.id]++; resets[t.id] == 2 {
			t.report("may lack rows anywhere, because several groups have lost the record of its ranges")
		}
		recoverGroup(t.Group)
	}
	for _, g := range groups {
		if g.Gaps.Kinds(stateKey[0], outgoingKey[0], rowConcluded, rowIntent, rowReceipt) {
			recoverGroup(g)
		}
	}
}

// recount sets the counts of the table and its ranges. A directory whose record may be lost gets one that admits only
// root, since it would otherwise have the permissions of the directory above.
func (t *salvagedTable) recount(p *edit.Pass) {
	table, err := openTable(p, "", t.id, true)
	if err != nil {
		return
	}
	ranges := slices.Collect(table.Ranges(Span{}))
	for _, g := range ranges {
		g.Rows, g.Bytes = 0, 0
	}
	closed, first, previous := 0, "", []byte(nil)
	for k, v := range Unpacked(p).Scan(under(tablePrefix(t.id))) {
		key := pathOf(k)
		table.RangeAt(table.Route(key)).tally(key, v, true, +1)
		for dir := range parentsOf(key) {
			if seen := bytes.HasPrefix(previous, key[:len(dir)+1]); !seen && p.Lost(rowKey(t.id, dir)) {
				revision := max(loadState(p).Revision, 1)
				row := &command.KVRow{Dir: true, Made: true, Mode: 0o700, Created: revision, Revision: revision}
				if p.Set(rowKey(t.id, dir), encode(row)); closed == 0 {
					first = string(dir)
				}
				closed++
			}
		}
		previous = key
	}
	record := table.Record
	record.Rows, record.Bytes = 0, 0
	for _, g := range ranges {
		if g.Readable() {
			record.Rows, record.Bytes = record.Rows+uint64(g.Rows), record.Bytes+uint64(g.Bytes)
		}
		if record.Ranges > 0 {
			p.Set(rangeKey(t.id, g.Start), encode(g.KVRange))
		}
	}
	p.Set(tableKey(t.id), encode(record))
	switch {
	case t.counted && record.Rows < t.rows:
		t.report(fmt.Sprintf("lacks %d rows, with keys %s", t.rows-record.Rows, t.lostKeys()))
	case (!t.counted || t.arriving) && t.lacksRows():
		t.report("may lack rows with keys " + t.lostKeys())
	case t.Gaps.Under(tablePrefix(t.id)): // no count includes directories
		t.report("has all its rows, but may lack empty directories, with keys " + t.lostKeys())
	}
	if closed > 0 {
		t.report(fmt.Sprintf("may have lost the owners and modes of %d directories, from %q on; "+
			"they are now root's, with mode 0700", closed, first))
	}
}

func (t *salvagedTable) lostKeys() string {
	var texts []string
	for _, kind := range []byte{rowRow, rowPack} {
		all := under(retag(kind, tablePrefix(t.id)))
		gaps := t.Gaps.Within(all)
		if n := len(gaps); n > maxReportedRanges {
			gaps[maxReportedRanges-1].End = gaps[n-1].End
			gaps = gaps[:maxReportedRanges]
		}
		for _, gap := range gaps {
			from, to := "from the first", "to the last"
			if !bytes.Equal(gap.Start, all.Start) {
				from = fmt.Sprintf("from %q", boundPath(gap.Start))
			}
			if !bytes.Equal(gap.End, all.End) {
				to = fmt.Sprintf("to %q", boundPath(gap.End))
			}
			texts = append(texts, from+" "+to)
		}
	}
	return strings.Join(slices.Compact(texts), ", ")
}

// boundPath is pathOf for a stored key that may be followed by a zero.
func boundPath(bound []byte) string {
	var segments []string
	for segment, rest, ok := tuple.TakeString(bound[tableBytes:]); ok; segment, rest, ok = tuple.TakeString(rest) {
		segments = append(segments, string(segment))
	}
	return strings.Join(segments, "/")
}

// RecordRow tells whether a row is the record of a table.
func RecordRow(key []byte) bool { return key[0] == rowTable }
