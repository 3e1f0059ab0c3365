package kv

import (
	"bytes"
	"iter"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// Expiring is emitted when a row gets a time to live.
type Expiring struct{ AtMs int64 }

const (
	expireRows    = 256 // that one command removes
	expireAgainMs = 1000
)

// expiryKey orders rows that have a time to live by its end.
func expiryKey(atMs int64, table uint64, key []byte) []byte {
	b := tuple.AppendUint([]byte{rowExpiry}, uint64(atMs))
	return append(tuple.AppendUint(b, table), key...)
}

// takeExpiry is expiryKey's inverse.
func takeExpiry(k []byte) (atMs int64, table uint64, key []byte) {
	at, rest, _ := tuple.TakeUint(k[1:])
	table, key, _ = tuple.TakeUint(rest)
	return int64(at), table, key
}

// reindex moves the end of a key in the index; 0 is none.
func (s *stage) reindex(key []byte, wasMs, atMs int64) {
	if wasMs == atMs {
		return
	}
	if wasMs != 0 {
		s.expiries = append(s.expiries, expiry{key: expiryKey(wasMs, s.id, key)})
	}
	if atMs != 0 {
		s.expiries = append(s.expiries, expiry{key: expiryKey(atMs, s.id, key), atMs: atMs})
	}
}

// An expiry is a change of the index: a row's end, or none any more.
type expiry struct {
	key  []byte
	atMs int64
}

func (s *stage) flushExpiries() {
	next := int64(0)
	for _, e := range s.expiries {
		if e.atMs == 0 {
			s.tx.Delete(e.key)
			continue
		}
		s.tx.Set(e.key, nil)
		if next == 0 || e.atMs < next {
			next = e.atMs
		}
	}
	s.expiries = nil
	if next != 0 {
		s.tx.Emit(Expiring{AtMs: next})
	}
}

// end is when a row that is written now is to go; 0: never.
func (s *stage) end(ttlMs int64) int64 {
	if ttlMs == 0 {
		return 0
	}
	return max(s.tx.Clock(), s.nowMs) + ttlMs
}

// CheckTTL tells whether rows may live so long.
func CheckTTL(op string, ttlMs int64) error {
	if ttlMs < 0 || ttlMs > dc.MaxKVTTL.Milliseconds() {
		return dc.Errorf(dc.Invalid, op, "", "a time to live is up to %s (MaxKVTTL), or 0: for ever", dc.MaxKVTTL)
	}
	return nil
}

// expire removes rows whose time to live is over by the log's clock, each under a revision of its own.
func (a applier) expire(c *command.KVExpire) (*command.KVResult, error) {
	res, due := &command.KVResult{}, c.Entries
	if len(due) == 0 {
		due, res.More = a.firstDue()
	}
	var s *stage // consecutive rows of a table share one
	postponed := false
	flush := func() {
		if s != nil {
			s.flush()
		}
		if postponed && a.nowMs != 0 { // the index no longer tells reads that the row has expired
			a.advance(&command.KVAdvance{Table: s.id})
		}
		s, postponed = nil, false
	}
	defer flush()
	undoBytes := 0
	for _, k := range due {
		if len(c.Entries) > 0 {
			res.Entries++
		}
		atMs, table, key := takeExpiry(k)
		if _, indexed := a.tx.Get(k); !indexed {
			continue
		}
		if atMs > a.tx.Clock() { // the leader's clock was set back
			a.tx.Emit(Expiring{AtMs: atMs})
			continue
		}
		if s == nil || s.id != table || len(key) == 0 || a.nowMs == 0 {
			flush()
			s, _ = a.stage("kv.expire", table)
		}
		if s == nil { // dropped, and not swept yet or before format 0.16
			a.tx.Delete(k)
			continue
		}
		if len(key) == 0 { // that is enough for one command
			s.trim()
			s, res.More = nil, true
			break
		}
		a.tx.Delete(k)
		s.undoBytes, s.entryBytes = 0, 0
		postponed = s.expireRow(key) || postponed
		s.flushRows()
		res.Revision, undoBytes = s.state.Revision, undoBytes+s.undoBytes+s.entryBytes
		if undoBytes > dc.MaxKVUndoBytes {
			res.More = true
			break
		}
	}
	return res, nil
}

// firstDue returns entries of the index for a command that names none.
func (a applier) firstDue() (due [][]byte, more bool) {
	span := storage.Span{Start: []byte{rowExpiry}, End: expiryKey(a.tx.Clock()+1, 0, nil), KeysOnly: true}
	for k := range a.tx.Scan(span) {
		if len(due) == expireRows {
			return due, true
		}
		due = append(due, bytes.Clone(k))
	}
	return due, false
}

// expireRow removes a row whose time is over. One that this group may not write now is looked at again later, by when it may have changed or gone.
func (s *stage) expireRow(key []byte) (postponed bool) {
	switch at := s.record(key).GetExpiresMs(); {
	case at == 0 || at > s.tx.Clock():
	case s.writable("", key) != nil:
		s.reindex(key, 0, s.tx.Clock()+expireAgainMs)
		s.flushExpiries()
		return true
	default:
		s.removeExpired(key)
		if !s.written {
			s.tx.Emit(Resized{s.id, s.tx.Clock()})
		}
	}
	return false
}

// An ExpiryEntry is a record of the index of expiries.
type ExpiryEntry struct {
	Key   []byte // for command.KVExpire; valid until the next entry
	AtMs  int64
	Table uint64
}

// ExpiryEntries yields the index in order, from a time on and after a key, which may be nil.
func ExpiryEntries(r storage.Reader, fromMs int64, after []byte) iter.Seq[ExpiryEntry] {
	span := storage.Span{Start: expiryKey(fromMs, 0, nil), End: []byte{rowExpiry + 1}, KeysOnly: true}
	if bytes.Compare(after, span.Start) >= 0 {
		span.Start = append(bytes.Clone(after), 0)
	}
	return func(yield func(ExpiryEntry) bool) {
		for k := range r.Scan(span) {
			if atMs, table, _ := takeExpiry(k); !yield(ExpiryEntry{k, atMs, table}) {
				return
			}
		}
	}
}

// NextExpiry is when the next row is to go, by the log's clock; 0: none.
func NextExpiry(r storage.Reader) (atMs int64) {
	for k := range r.Scan(storage.Span{Start: []byte{rowExpiry}, End: []byte{rowExpiry + 1}, KeysOnly: true}) {
		atMs, _, _ = takeExpiry(k)
		break
	}
	return atMs
}
