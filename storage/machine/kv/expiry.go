package kv

import (
	"bytes"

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
	if next != 0 {
		s.tx.Emit(Expiring{AtMs: next})
	}
}

// end is when a row that is written now is to go; 0: never.
func (s *stage) end(ttlMs int64) int64 {
	if ttlMs == 0 {
		return 0
	}
	return s.tx.Clock() + ttlMs
}

// CheckTTL tells whether rows may live so long.
func CheckTTL(op string, ttlMs int64) error {
	if ttlMs < 0 || ttlMs > dc.MaxKVTTL.Milliseconds() {
		return dc.Errorf(dc.Invalid, op, "", "a time to live is up to %s (MaxKVTTL), or 0: for ever", dc.MaxKVTTL)
	}
	return nil
}

// expire removes rows whose time to live is over by the log's clock, each under a revision of its own.
func (a applier) expire() (*command.KVResult, error) {
	res := &command.KVResult{}
	var due [][]byte
	for k := range a.tx.Scan(storage.Span{Start: []byte{rowExpiry}, End: expiryKey(a.tx.Clock()+1, 0, nil), KeysOnly: true}) {
		if len(due) == expireRows {
			res.More = true
			break
		}
		due = append(due, bytes.Clone(k))
	}
	undoBytes := 0
	for _, k := range due {
		_, table, key := takeExpiry(k)
		s, err := a.stage("kv.expire", table)
		if err != nil { // dropped: the sweep does not know of these
			a.tx.Delete(k)
			continue
		}
		if len(key) == 0 { // that is enough for one command
			s.trim()
			res.More = true
			break
		}
		a.tx.Delete(k)
		s.expireRow(key)
		s.flush()
		res.Revision, undoBytes = s.state.Revision, undoBytes+s.undoBytes+s.entryBytes
		if undoBytes > dc.MaxKVUndoBytes {
			res.More = true
			break
		}
	}
	return res, nil
}

// expireRow removes a row whose time is over. One that this group may not write now is looked at again later, by when it may have changed or gone.
func (s *stage) expireRow(key []byte) {
	switch at := s.row(key).GetExpiresMs(); {
	case at == 0 || at > s.tx.Clock():
	case s.writable("", key) != nil:
		s.reindex(key, 0, s.tx.Clock()+expireAgainMs)
		s.flushExpiries()
	default:
		s.nextRevision()
		s.set(key, nil)
		s.keepParent(key)
		s.tx.Emit(Resized{s.id, s.tx.Clock()})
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
