package kv

import (
	"math"
	"slices"

	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// The times of a table's marks decide which rows had expired at a revision (docs/design/tables.md#expiry). Any mark may
// decide that for any row. So when a range moves, each group keeps or gets the other's marks, without their keys.

// marksPerPage bounds those that one page of [Times] looks at.
const marksPerPage = 1 << 13

// Times has the position from which the source of a move must still send the times of its marks.
type Times struct {
	From  uint64 // a revision; 0 before the first Note
	table uint64
}

// Note is called for each page of [Records]. The marks from before the move matter only if a row has a time to live.
func (t *Times) Note(r storage.Reader, table uint64, records []*command.KVRecord) {
	if t.From == 0 {
		t.From, t.table = loadState(r).Revision+1, table
	}
	if t.From > 1 && slices.ContainsFunc(records, hasExpiry) {
		t.From = 1
	}
}

func hasExpiry(rec *command.KVRecord) bool {
	return (rec.Key[0] == rowRow || rec.Key[0] == rowUndo) && len(rec.Value) > 0 && decodeRow(rec.Value).ExpiresMs != 0
}

// Next returns a page of marks without keys, and whether there are more.
func (t *Times) Next(r storage.Reader) (records []*command.KVRecord, more bool) {
	return t.next(r, marksPerPage)
}

func (t *Times) next(r storage.Reader, limit int) (records []*command.KVRecord, more bool) {
	if t.From == 0 {
		return nil, false
	}
	prefix, end, lastMs := tablePrefix(t.table), loadState(r).Revision+1, uint64(0)
	from := min(end, max(t.From, loadTable(r, t.table).Trimmed))
	for k, v := range r.Scan(storage.Span{Start: markKey(prefix, from), End: markKey(prefix, end)}) {
		_, revision := takeMark(k)
		if atMs, _, _ := tuple.TakeUint(v); atMs > lastMs {
			lastMs = atMs
			records = append(records, &command.KVRecord{Key: markKey(prefix, revision), Value: timeMark(atMs)})
		}
		if limit--; limit == 0 {
			t.From = revision + 1
			return records, true
		}
	}
	t.From = end
	return records, false
}

// timeMark returns the value of a mark without a key.
func timeMark(atMs uint64) []byte { return append(tuple.AppendUint(nil, atMs), markOther) }

// keepTime stores the time of a mark under its revision, without a key.
func (s *stage) keepTime(k, mark []byte) {
	_, revision := takeMark(k)
	k = markKey(tablePrefix(s.id), revision)
	before, _ := s.tx.Get(k)
	beforeMs, _, _ := tuple.TakeUint(before)
	if atMs, _, _ := tuple.TakeUint(mark); atMs > beforeMs {
		s.tx.Set(k, timeMark(atMs))
		s.trimFrom(revision)
	}
}

// releaseTimes gives a move the times that the leader has not sent. Reads add marks even while the range is frozen.
func (s *stage) releaseTimes(m *command.KVMove, from uint64) {
	m.Marks, _ = (&Times{from, s.id}).next(s.tx, math.MaxInt)
	m.TrimmedMs = s.Record.TrimmedMs
}

func (s *stage) adoptTimes(m *command.KVMove) {
	for _, rec := range m.Marks {
		s.keepTime(rec.Key, rec.Value)
	}
	s.Record.TrimmedMs = max(s.Record.TrimmedMs, m.TrimmedMs)
}
