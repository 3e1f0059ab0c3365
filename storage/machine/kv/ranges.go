package kv

import (
	"bytes"

	"missingos/srv/dc"
	"missingos/storage/command"
)

// CheckBoundary tells what is wrong with a route to split at.
func (t *Table) CheckBoundary(op string, route []byte) error {
	if t.Record.Hashed {
		return dc.CheckHashRoute(op, route)
	}
	if err := CheckKey(op, route); err != nil {
		return err
	}
	if bytes.IndexByte(route, '/') >= 0 {
		return dc.Errorf(dc.Invalid, op, shorten(route), "a row and its columns stay in one range: split at a row, like %s", shorten(t.Route(route)))
	}
	return nil
}

// split divides a range. Rows stay where they are, and no revision is taken: no row changes.
func (s *stage) split(c *command.KVSplit) error {
	const op = "kv.split"
	if err := s.CheckBoundary(op, c.Key); err != nil {
		return err
	}
	left := s.RangeAt(c.Key)
	switch {
	case left.State != command.KVRange_SERVED:
		return notServed(op, c.Key, left)
	case bytes.Equal(left.Start, c.Key) && left.Auto && !c.Auto: // the bound is the person's from now on
		left.Auto = false
		s.amend(left)
		return nil
	case bytes.Equal(left.Start, c.Key):
		return dc.Errorf(dc.Exists, op, shorten(c.Key), "a range begins there already")
	case c.Auto && (!s.Record.Auto || left.Joins(c.Key) && !s.anyRanges):
		return dc.Errorf(dc.Conflict, op, shorten(c.Key), "only a person splits there")
	}
	if err := s.roomForRanges(op, c.Key, 1); err != nil {
		return err
	}
	rows, size := min(int64(c.Rows), max(left.Rows, 0)), min(int64(c.Bytes), max(left.Bytes, 0))
	if c.Auto {
		rows, size = left.Rows-rows, left.Bytes-size
	}
	s.renew(left)
	right := s.divide(left, c.Key)
	right.Rows, right.Bytes, right.Auto = rows, size, c.Auto
	left.Rows, left.Bytes = left.Rows-rows, left.Bytes-size
	switch {
	case left.Joins(c.Key): // by a person; what works on either side is to go on working
		right.JoinedFrom, right.JoinedTo, left.JoinedTo = c.Key, left.JoinedTo, c.Key
	case bytes.Compare(c.Key, left.JoinedFrom) <= 0:
		right.JoinedFrom, right.JoinedTo, left.JoinedFrom, left.JoinedTo = left.JoinedFrom, left.JoinedTo, nil, nil
	}
	return nil
}

// roomForRanges counts those in this group. Its text is a stored answer, as it was when tables had one group.
func (s *stage) roomForRanges(op string, key []byte, more uint32) error {
	if s.Record.Ranges+more > dc.MaxKVRanges {
		return dc.Errorf(dc.TooLarge, op, shorten(key), "a table has at most %d ranges (MaxKVRanges)", dc.MaxKVRanges)
	}
	return nil
}

// renew gives a range its next epoch.
func (s *stage) renew(g *Range) {
	if g.Epoch++; s.version > 1 {
		g.ChangedMs = s.tx.Clock()
	}
	s.amend(g)
}

// divide makes what left has from a route on an empty range of its own, in the same state.
func (s *stage) divide(left *Range, route []byte) *Range {
	s.amend(left)
	s.Record.Ranges++
	s.Record.LastRange++
	right := &Range{KVRange: &command.KVRange{Id: s.Record.LastRange, Epoch: left.Epoch, Start: route, State: left.State, ChangedMs: left.ChangedMs}, End: left.End, changed: true}
	s.bounds, s.rebound, s.ranges[string(route)], left.End = s.bounds.with(route), true, right, route
	return right
}

// merge is the inverse of split.
func (s *stage) merge(c *command.KVMerge) error {
	const op = "kv.merge"
	right := s.RangeAt(c.Key)
	if right.State != command.KVRange_SERVED {
		return notServed(op, c.Key, right)
	}
	if len(c.Key) == 0 || !bytes.Equal(right.Start, c.Key) {
		return dc.Errorf(dc.Invalid, op, shorten(c.Key), "no range begins there; see .dc/ranges")
	}
	left := s.RangeAt(s.bounds.before(c.Key))
	switch {
	case left.State != command.KVRange_SERVED:
		return notServed(op, left.Start, left)
	case c.Auto && !(s.Record.Auto && right.Auto):
		return dc.Errorf(dc.Conflict, op, shorten(c.Key), "only a person merges there")
	}
	left.Epoch, left.Rows, left.Bytes = max(left.Epoch, right.Epoch), left.Rows+right.Rows, left.Bytes+right.Bytes
	if len(right.JoinedTo) > 0 {
		left.join(right.JoinedFrom, right.JoinedTo)
	}
	s.renew(left)
	s.unite(left, right)
	return nil
}

// unite gives the routes of right to left. It writes: nothing may fail after it.
func (s *stage) unite(left, right *Range) {
	s.amend(left)
	s.Record.Ranges--
	s.bounds, s.rebound, s.last, left.End = s.bounds.without(right.Start), true, nil, right.End
	delete(s.ranges, string(right.Start))
	s.tx.Delete(rangeKey(s.id, right.Start))
}

// hash makes an empty table a hashed one of so many ranges.
func (s *stage) hash(ranges uint32) error {
	const op = "kv.ctl"
	switch {
	case ranges == 0 || ranges > dc.MaxKVHash:
		return dc.Errorf(dc.Invalid, op, "", "a hashed table begins with 1 to %d ranges (MaxKVHash)", dc.MaxKVHash)
	case s.Record.Hashed || s.Record.Ranges > 1 || len(s.Record.Members) > 0 || s.hasRows():
		return dc.Errorf(dc.NotEmpty, op, "", "only a table without rows, which was not split or hashed before, can be hashed: make another and load it")
	}
	g := s.RangeAt(nil)
	s.Record.Hashed, g.JoinedFrom, g.JoinedTo = true, nil, nil
	s.renew(g)
	for i := 1; i < int(ranges); i++ {
		g = s.divide(g, dc.HashRoute(i*dc.Routes/int(ranges)))
	}
	return nil
}

func (s *stage) hasRows() bool {
	for range s.tx.Scan(keysUnder(tablePrefix(s.id))) {
		return true
	}
	return false
}

// count keeps the totals of the table and of the range that a row is in.
func (s *stage) count(key []byte, rows, size int64) {
	s.Record.Rows += uint64(rows)
	s.Record.Bytes += uint64(size)
	if s.Record.Ranges > 0 {
		g := s.RangeAt(s.Route(key))
		g.Rows, g.Bytes, g.changed = g.Rows+rows, g.Bytes+size, true
	}
}

// checkRanges makes sure that this group may change all rows of a transaction. Before format 0.12 they must lie in one
// range. The range of the first notes which of its rows were named together.
func (s *stage) checkRanges(c *command.KVTxn) error {
	const op = "kv.txn"
	keys := TxnKeys(c)
	if s.Record.Ranges == 0 && s.Record.Prepared == 0 || len(keys) == 0 {
		return nil
	}
	if err := s.writable(op, keys[0]); err != nil {
		return err
	}
	least := s.Route(keys[0])
	in, greatest := s.RangeAt(least), least
	for _, key := range keys {
		if err := CheckKey(op, key); err != nil {
			return err
		}
		switch route := s.Route(key); {
		case !in.Span().Has(route) && s.anyRanges:
		case !in.Span().Has(route):
			return dc.Errorf(dc.CrossDevice, op, shorten(key), "a transaction lies in one range of its table, and %s is in another one (see .dc/ranges)", shorten(keys[0]))
		case bytes.Compare(route, least) < 0:
			least = route
		case bytes.Compare(route, greatest) > 0:
			greatest = route
		}
	}
	if s.version > 1 && !bytes.Equal(least, greatest) && in.join(least, greatest) {
		s.amend(in)
	}
	return s.writable(op, keys[1:]...)
}

// TxnKeys lists the keys that a transaction names.
func TxnKeys(c *command.KVTxn) (keys [][]byte) {
	for _, x := range c.Conditions {
		keys = append(keys, x.Key)
	}
	for _, actions := range [][]*command.KVAction{c.Then, c.Otherwise} {
		for _, a := range actions {
			keys = append(keys, a.Key)
		}
	}
	return keys
}

// join notes that the rows from one route to another belong together, and tells whether that is news.
func (g *Range) join(from, to []byte) (news bool) {
	if len(g.JoinedFrom) == 0 || bytes.Compare(from, g.JoinedFrom) < 0 {
		g.JoinedFrom, news = from, true
	}
	if bytes.Compare(to, g.JoinedTo) > 0 {
		g.JoinedTo, news = to, true
	}
	return news
}
