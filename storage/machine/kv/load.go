package kv

import (
	"bytes"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

func (s *stage) load(c *command.KVLoad) (*command.KVResult, error) {
	const op = "kv.load"
	rows, err := pairsOf(op, c)
	if err != nil {
		return nil, err
	}
	before := s.Record.Bytes
	s.survey(rows)
	s.reserve(rows)
	guard := s.guard(op, c.Caller)
	for i, p := range rows {
		endMs := s.end(s.Record.TtlMs)
		if i < len(c.ExpiresMs) && c.ExpiresMs[i] != 0 {
			endMs = c.ExpiresMs[i]
		}
		if endMs != 0 && endMs <= s.nowMs {
			continue
		}
		if err := s.writable(op, p.Key); err != nil {
			return nil, err
		}
		if err := guard.checkWrite(p.Key, dc.MayWrite); err != nil {
			return nil, err
		}
		old, err := s.place(op, p.Key)
		if err != nil {
			return nil, err
		}
		if err := CheckValue(op, p.Key, uint64(len(p.Value))); err != nil {
			return nil, err
		}
		s.writeUntil(p.Key, p.Value, old, endMs, c.Owner)
		if err := s.checkReplaced(op); err != nil {
			return nil, err
		}
	}
	// The rows of a pack have one time of expiry.
	s.packing = s.version > 2 && len(rows) >= packRows && len(c.ExpiresMs) == 0 && s.packable()
	return &command.KVResult{}, s.checkRows(op, before)
}

func pairsOf(op string, c *command.KVLoad) ([]command.Pair, error) {
	n, ok := command.CountPairs(c.Pairs)
	if n += len(c.Rows); !ok {
		return nil, dc.Errorf(dc.Invalid, op, "", "the last row is cut short")
	} else if n > dc.MaxKVLoadRows {
		return nil, dc.Errorf(dc.TooLarge, op, "", "%d rows in one command exceed the limit of %d (MaxKVLoadRows)", n, dc.MaxKVLoadRows)
	}
	rows := make([]command.Pair, n)
	for i, p := range c.Rows {
		rows[i] = command.Pair{Key: p.Key, Value: p.Value}
	}
	for i, rest := len(c.Rows), c.Pairs; i < n; i++ {
		rows[i], rest, _ = command.TakePair(rest)
	}
	return rows, nil
}

// survey finds out how far from the least key of a load there is no row. Keys that come in order mostly fall into that gap, and need no look of their own.
func (s *stage) survey(rows []command.Pair) {
	var least, greatest []byte
	for _, p := range rows {
		if len(p.Key) > dc.MaxKeyBytes {
			return
		}
		later := dc.CompareKeys(p.Key, greatest) > 0
		if later {
			greatest = p.Key
		}
		if least == nil || !later && dc.CompareKeys(p.Key, least) < 0 {
			least = p.Key
		}
	}
	if len(rows) < 2 || s.record(least) != nil { // then there is no gap, and a look is cheaper than a scan
		return
	}
	s.blank = storage.Span{Start: rowKey(s.id, least), End: under(rowKey(s.id, greatest)).End, KeysOnly: true}
	for k := range s.tx.Scan(s.blank) {
		s.blank.End = bytes.Clone(k)
		break
	}
}

// reserve allocates at once what staging the rows would one by one.
func (s *stage) reserve(rows []command.Pair) {
	size := 0
	for _, p := range rows {
		size += tableBytes + len(p.Key) + 2
	}
	s.rows.all, s.keys, s.spare = make([]stagedRow, 0, len(rows)), make([]byte, 0, size+keySlack), make([]command.KVRow, len(rows))
}

// packable tells whether the staged rows that are in the blank span can go into packs: they are in order, and that span meets no pack.
func (s *stage) packable() bool {
	if s.rows.places != nil || s.blank.Start == nil {
		return false
	}
	p, ok := s.tx.unpacked.from(s.blank.Start)
	if !ok {
		return true
	}
	for first := range p.rows() {
		return bytes.Compare(p.appendKey(nil, first), s.blank.Start) > 0
	}
	return bytes.Compare(p.key[1:], s.rows.all[len(s.rows.all)-1].stored[1:]) > 0 // an empty one among the new ones would be found in their place
}
