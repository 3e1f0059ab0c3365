package kv

import (
	"bytes"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// Rows that have expired and are still stored (docs/design/tables.md#expiry). They are absent for commands from the
// time of the log entry on, and for reads from the time in the state on.

const (
	// A command that needs an empty directory removes this many expired rows itself. It is part of the format.
	maxExpiredBelow = 1024
	// maxEntriesSearched is how far into the index of expiries a read looks before it assumes that it is concerned.
	maxEntriesSearched = 1024
)

// groupClock returns the time by which a command judges expiry; 0 before format 0.16. It is ahead of the log's only
// after a range has come from a group whose clock is.
func groupClock(tx storage.Tx, c *command.KVCommand) int64 {
	storedMs := loadState(tx).ClockMs
	if storedMs == 0 && !c.Format016 { // a new leader may not have heard yet that the upgrade is finalized
		return 0
	}
	return max(storedMs, tx.Clock())
}

// Live is [Unpacked] without the rows that have expired by the time in the state. [LagsBehind] tells whether that
// time is recent enough. Only the functions of this package leave rows out; Get and Scan return what is stored.
func Live(stored storage.Reader) Rows { return &live{unpacked: unpacked{stored: stored}} }

type live struct {
	unpacked
	state *command.KVState // nil until a row with a time to live is met
}

// expiredBy returns the time up to which rows are absent from r.
func expiredBy(r Rows) int64 {
	switch r := r.(type) {
	case *live:
		if r.state == nil {
			r.state = loadState(r.stored)
		}
		return r.state.ClockMs
	case *unpackingTx:
		return r.expiredMs
	case partReader:
		return expiredBy(r.Rows)
	case past:
		if r.expiredMs != nil {
			return r.expiredMs()
		}
	}
	return 0
}

// expired tells whether a row of r, which may be nil, has expired.
func expired(r Rows, row *command.KVRow) bool {
	return row.GetExpiresMs() != 0 && row.ExpiresMs <= expiredBy(r)
}

func unlessExpired(r Rows, row *command.KVRow) *command.KVRow {
	if expired(r, row) {
		return nil
	}
	return row
}

// LagsBehind tells whether [Live] may show one of the keys, or with nil any row of the table, although it has expired
// by nowMs. A command.KVAdvance ends that.
func LagsBehind(r storage.Reader, table uint64, keys [][]byte, nowMs int64) bool {
	if keys == nil {
		return mayExpire(r, table, loadState(r).ClockMs, nowMs)
	}
	rows := Live(r)
	for _, key := range keys {
		if len(key) > dc.MaxKeyBytes {
			continue
		}
		if row := storedRow(rows, table, key); row.GetExpiresMs() != 0 && row.ExpiresMs <= nowMs && !expired(rows, row) {
			return true
		}
	}
	return false
}

// HistoryLagsBehind is [LagsBehind] for reads as of the latest revision. The command must name the table.
func HistoryLagsBehind(r storage.Reader, table uint64, nowMs int64) bool {
	return loadTable(r, table).HistoryMs > 0 && mayExpire(r, table, timeOf(r, table, loadState(r).Revision), nowMs)
}

// mayExpire returns false if no stored row of a table expires after one time and up to another.
func mayExpire(r storage.Reader, table uint64, afterMs, untilMs int64) bool {
	if afterMs >= untilMs {
		return false
	}
	searched := 0
	span := storage.Span{Start: expiryKey(afterMs+1, 0, nil), End: expiryKey(untilMs+1, 0, nil), KeysOnly: true}
	for k := range r.Scan(span) {
		_, id, key := takeExpiry(k)
		if searched++; id == table && len(key) > 0 || searched > maxEntriesSearched {
			return true
		}
	}
	return false
}

// removeExpired stages the removal of a row that has expired.
func (s *stage) removeExpired(key []byte) {
	s.nextRevision()
	s.set(key, nil)
	s.keepParent(key)
}

// removeExpiredParents makes way for a key below a row that has expired.
func (s *stage) removeExpiredParents(key []byte) {
	for parent := range parentsOf(key) {
		if expired(s.tx, s.record(parent)) {
			s.set(parent, nil)
		}
	}
}

// emptyDir stages the removal of the expired rows in a directory. It returns dc.NotEmpty if that has anything else.
func (s *stage) emptyDir(op string, dir []byte) error {
	if !s.below(dir) {
		return nil
	}
	keys, empty, err := s.onlyExpired(op, dir)
	if err != nil {
		return err
	}
	if !empty {
		return dc.Errorf(dc.NotEmpty, op, shorten(dir), "there are columns below it")
	}
	s.nextRevision()
	for _, key := range keys {
		s.set(key, nil)
	}
	return nil
}

// onlyExpired tells whether a directory, or with nil the table, has nothing stored but expired rows, and returns those.
func (s *stage) onlyExpired(op string, dir []byte) (keys [][]byte, empty bool, _ error) {
	prefix, size := dirKey(s.id, dir), 0
	for k, v := range s.tx.Scan(under(prefix)) {
		if len(k) == len(prefix) {
			continue
		}
		_, deeper, _ := tuple.TakeString(k[len(prefix):]) // it is in a directory, which outlasts it
		if len(deeper) > 0 || !expired(s.tx, decodeRow(v)) {
			return nil, false, nil
		}
		if len(keys) == maxExpiredBelow || size > dc.MaxValueBytes {
			return nil, false, awaitSweep(op, dir)
		}
		keys, size = append(keys, pathOf(bytes.Clone(k))), size+len(v)
	}
	return keys, true, nil
}

// awaitSweep has the client try again.
func awaitSweep(op string, dir []byte) error {
	return dc.Errorf(dc.WrongEpoch, op, shorten(dir), "its expired rows are still being removed")
}
