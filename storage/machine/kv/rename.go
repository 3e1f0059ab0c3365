package kv

import (
	"bytes"
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/storage/command"
)

// rename moves a row or a directory to a name that this group has as well; lend.go moves it to another group.
func (s *stage) rename(c *command.KVRename) (*command.KVResult, error) {
	const op = "kv.rename"
	if err := s.writable(op, c.From, c.To); err != nil {
		return nil, err
	}
	guard := s.guard(op, c.Caller)
	if err := cmp.Or(guard.checkMoveAway(s.tx, s.id, c), guard.checkReplace(s.tx, s.id, c.To)); err != nil {
		return nil, err
	}
	from, before := s.row(c.From), s.Record.Bytes
	if from == nil || from.Dir {
		if s.isDir(c.From) {
			return &command.KVResult{}, cmp.Or(s.renameDir(c), s.checkRows(op, before))
		}
		return nil, dc.Errorf(dc.NotFound, op, shorten(c.From), "")
	}
	if err := s.freeForRow(c); err != nil {
		return nil, err
	}
	if !bytes.Equal(c.From, c.To) {
		s.moveAway(c.From, c.To)
		if err := s.setMoved(c.To, permanent(from)); err != nil {
			return nil, err
		}
		s.keepParent(c.From)
	}
	return &command.KVResult{Row: without(from)}, s.checkRows(op, before)
}

// permanent returns a row as it is after a rename of its own, when unique indexes no longer leave it out.
func permanent(r *command.KVRow) *command.KVRow {
	if r.Temporary {
		r = proto.CloneOf(r)
		r.Temporary = false
	}
	return r
}

// freeForRow makes sure that a row can get the new name.
func (s *stage) freeForRow(c *command.KVRename) error {
	to, err := s.place("kv.rename", c.To)
	if to != nil && c.NoReplace {
		return dc.Errorf(dc.Exists, "kv.rename", shorten(c.To), "")
	}
	return err
}

// setMoved stages a row under a new name, where it counts as made now.
func (s *stage) setMoved(key []byte, r *command.KVRow) error {
	if err := CheckKey("kv.rename", key); err != nil {
		return err
	}
	r.Revision, r.Created = s.nextRevision(), s.nextRevision()
	s.set(key, r)
	return nil
}

// renameDir moves a directory and all below it, in place of an empty one or of none.
func (s *stage) renameDir(c *command.KVRename) error {
	if bytes.Equal(c.From, c.To) {
		return nil
	}
	if err := s.freeForDir(c); err != nil {
		return err
	}
	rows, err := s.rowsToMove(c.From, dc.MaxCommandBytes)
	if err != nil {
		return err
	}
	var left [][]byte // the new keys of expired rows, of which only the directories move
	for _, e := range rows {
		to := append(bytes.Clone(c.To), e.Key[len(c.From):]...)
		if expired(s.tx, e.Row) {
			s.nextRevision()
			s.set(e.Key, nil)
			left = append(left, to)
			continue
		}
		s.moveAway(e.Key, to)
		if err := s.setMoved(to, e.Row); err != nil {
			return err
		}
	}
	for _, to := range left {
		if err := CheckKey("kv.rename", to); err != nil {
			return err
		}
		s.keepParent(to)
	}
	s.keepParent(c.From)
	return nil
}

// freeForDir makes sure that a directory can get the new name.
func (s *stage) freeForDir(c *command.KVRename) error {
	const op = "kv.rename"
	if err := CheckKey(op, c.To); err != nil {
		return err
	}
	if err := s.checkParents(op, c.To); err != nil {
		return err
	}
	old := s.row(c.To)
	switch {
	case bytes.HasPrefix(c.To, append(bytes.Clone(c.From), '/')):
		return dc.Errorf(dc.Invalid, op, shorten(c.To), "a directory cannot move into itself")
	case c.NoReplace && (old != nil || s.below(c.To)):
		return dc.Errorf(dc.Exists, op, shorten(c.To), "")
	case old != nil && !old.Dir:
		return dc.Errorf(dc.NotDir, op, shorten(c.To), "it is a row, and %s a directory", shorten(c.From))
	}
	return s.emptyDir(op, c.To)
}

// rowsToMove is subtree. It waits for the sweep if the limits may be exceeded only because of expired rows.
func (s *stage) rowsToMove(key []byte, limitBytes int) ([]Entry, error) {
	rows, err := subtree(s.tx, s.id, key, limitBytes)
	if err != nil && slices.ContainsFunc(rows, func(e Entry) bool { return expired(s.tx, e.Row) }) {
		return nil, awaitSweep("kv.rename", key)
	}
	return rows, err
}

// subtree reads a row, or a directory's mark and all that is below it, up to the limits of a rename.
func subtree(r Rows, table uint64, dir []byte, limitBytes int) ([]Entry, error) {
	var out []Entry
	for k, v := range r.Scan(under(rowKey(table, dir))) {
		if limitBytes -= len(k) + len(v); len(out) == dc.MaxKVMove || limitBytes < 0 {
			return out, dc.Errorf(dc.TooLarge, "kv.rename", shorten(dir), "one rename moves at most %d rows (MaxKVMove) of %d MiB in all (MaxCommandBytes); copy and remove it",
				dc.MaxKVMove, dc.MaxCommandBytes/dc.MiB)
		}
		out = append(out, Entry{Key: pathOf(k), Row: decodeRow(bytes.Clone(v))})
	}
	return out, nil
}
