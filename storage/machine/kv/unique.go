package kv

import (
	"bytes"
	"crypto/sha256"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// The checks of unique indexes (docs/design/unique.md). A value is named by its valuePrefix, which has the table and
// the index in it.

// A UniqueCheck has the values that one change gives to rows, and that no other row of this group has.
type UniqueCheck struct {
	Table  uint64
	Values [][]byte
	// Digest names the check in a verdict. It is nil if the table is in no other group.
	Digest []byte

	uniqueScope
}

// A uniqueScope is what a change that spans groups does in the others.
type uniqueScope struct {
	txn       []byte   // its id
	branch    uint32   // of a transaction: thenBranch or otherwiseBranch
	rewritten [][]byte // keys whose present values do not count
}

// uniqueChecks is the state of one command's checks.
type uniqueChecks struct {
	command *command.KVCommand
	dry     bool          // all verdicts are taken to be good
	passed  []UniqueCheck // only of a dry run and of a KVPrepare
}

// HasUnique tells whether writes to a table are checked.
func HasUnique(t *command.KVTable) bool { return slices.ContainsFunc(t.GetIndexes(), enforced) }

func enforced(ix *command.KVIndex) bool { return ix.Spec.Unique && !ix.Spec.Failed }

// UniqueChecks tries an encoded command on a view, and returns the checks for which it needs verdicts.
func UniqueChecks(r storage.Reader, clockMs int64, body []byte) []UniqueCheck {
	c := &command.KVCommand{}
	decode(body, c)
	var a applier
	storage.Changes(r, clockMs, func(tx storage.Tx) {
		a = newApplier(tx, c)
		a.unique.dry = true
		_, _ = a.apply(c) // a refusal is left to the log, which may have the result of an earlier attempt
	})
	return slices.DeleteFunc(a.unique.passed, func(c UniqueCheck) bool { return c.Digest == nil })
}

// checkRows checks what was staged since the table had beforeBytes against its quota and its unique indexes.
func (s *stage) checkRows(op string, beforeBytes uint64) error {
	if err := s.checkStaged(op, beforeBytes); err != nil {
		return err
	}
	if err := s.checkIndexQuota(op, s.rows.all); err != nil {
		return err
	}
	return s.checkUnique(op, &s.rows)
}

// checkUniquePut checks a value that is not staged yet, when nothing else is.
func (s *stage) checkUniquePut(op string, key, value []byte, old *command.KVRow) error {
	if !HasUnique(s.Record) {
		return nil
	}
	row := stagedRow{stored: rowKey(s.id, key), row: &command.KVRow{Value: value}, old: old}
	if slices.ContainsFunc(s.Record.Indexes, Unverified) && jsonfield.Unfinished(value) {
		row.row, row.old = old, nil // a duplicate could not be put back, so its replacement must not begin
	}
	return s.checkUnique(op, &stagedRows{all: []stagedRow{row}})
}

// checkUnique returns dc.Exists if rows would have a value in common with each other or with another row. It returns
// dc.WrongEpoch, after which the client tries again, if that cannot be told now.
func (s *stage) checkUnique(op string, rows *stagedRows) error {
	if s.unique == nil || !HasUnique(s.Record) {
		return nil
	}
	check := UniqueCheck{Table: s.id, uniqueScope: s.scope}
	var gainers [][]byte        // the stored key for each of check.Values
	gained := map[string]bool{} // has all values of the rows
	for _, r := range rows.all {
		if err := s.checkOverfull(op, r); err != nil {
			return err
		}
		before := s.uniqueValues(unlessExpired(s.tx, r.old))
		for _, value := range s.uniqueValues(unlessExpired(s.tx, r.row)) {
			// A value that stays counts as new if another part of the transaction relies on its being given up.
			gains := !hasValue(before, value) || len(s.scope.rewritten) > 0
			if otherGains, twice := gained[string(value)]; twice && (gains || otherGains) {
				return s.duplicate(op, r.stored, value)
			}
			if gained[string(value)] = gains; !gains {
				continue
			}
			if err := s.checkOwnGroup(op, r.stored, value, rows); err != nil {
				return err
			}
			check.Values, gainers = append(check.Values, value), append(gainers, r.stored)
		}
	}
	if len(check.Values) == 0 {
		return nil
	}
	if s.Record.Edition > 0 {
		check.Digest = check.digest(s.Record.UniqueEpoch)
		if err := s.checkVerdict(op, check, gainers); err != nil {
			return err
		}
	}
	if s.unique.dry || s.unique.command.GetPrepare() != nil {
		s.unique.passed = append(s.unique.passed, check)
	}
	return nil
}

// checkOverfull refuses a row that would escape a unique index.
func (s *stage) checkOverfull(op string, r stagedRow) error {
	for _, ix := range s.Record.Indexes {
		if s.format013 && enforced(ix) && overfull(ix, r.row) {
			return dc.Errorf(dc.TooLarge, op, shorten(pathOf(r.stored)), "index %s is unique, and cannot check more "+
				"than %d values of a row (MaxKVIndexValues) or a number of more than %d digits",
				ix.Spec.Name, dc.MaxKVIndexValues, dc.KVIndexStringBytes)
		}
	}
	return nil
}

// uniqueValues returns the values of a row in all unique indexes, in order. Nulls may repeat, as in SQL.
func (t *Table) uniqueValues(row *command.KVRow) (values [][]byte) {
	for _, ix := range t.Record.Indexes {
		if !enforced(ix) {
			continue
		}
		for _, v := range t.indexValues(ix, row) {
			if v != jsonfield.Null {
				values = append(values, valuePrefix(t.id, ix.Spec.Id, v))
			}
		}
	}
	slices.SortFunc(values, bytes.Compare)
	return values
}

func hasValue(sorted [][]byte, value []byte) bool {
	_, has := slices.BinarySearchFunc(sorted, value, bytes.Compare)
	return has
}

func (s *stage) checkOwnGroup(op string, gainer, value []byte, changed *stagedRows) error {
	for h := range s.holders(value, s.tx.Clock()) {
		switch {
		case h.stored != nil && changed.find(h.stored) != nil:
		case h.pending:
			return dc.Wrap(ErrValuePending, op, shorten(pathOf(gainer)))
		default:
			return s.duplicate(op, gainer, value)
		}
	}
	return nil
}

// ErrValuePending refuses a change until another one has taken a value or given it up.
var ErrValuePending = dc.Errorf(dc.WrongEpoch, "", "", "an unfinished write uses the same value of a unique index")

func (c *UniqueCheck) digest(epoch uint64) []byte {
	h := sha256.New()
	h.Write(tuple.AppendUint(tuple.AppendUint(nil, epoch), uint64(c.branch)))
	for _, value := range c.Values {
		h.Write(value)
	}
	return h.Sum(nil)[:digestBytes]
}

func (s *stage) checkVerdict(op string, c UniqueCheck, gainers [][]byte) error {
	if s.unique.dry {
		return nil
	}
	for _, v := range s.unique.command.Verdicts {
		switch {
		case !bytes.Equal(v.Digest, c.Digest):
		case v.Taken != nil:
			return s.duplicate(op, gainers[*v.Taken], c.Values[*v.Taken])
		default:
			return nil
		}
	}
	why := s.unique.command.Unchecked
	if len(why) == 0 {
		why = []byte("the row or the table's ranges changed during the check")
	}
	return dc.Errorf(dc.WrongEpoch, op, shorten(pathOf(gainers[0])),
		"cannot check a unique index in the table's other groups: %s", why)
}

// duplicate does not name the other row, which the writer may not be allowed to read.
func (t *Table) duplicate(op string, gainer, value []byte) error {
	id, _, _ := tuple.TakeUint(value[tableBytes:])
	v, _ := takeEntry(value)
	name := t.indexByID(id).Spec.Name
	return dc.Errorf(dc.Exists, op, shorten(pathOf(gainer)),
		"index %s is unique, and another row has the value %.80s; see .dc/index/%s", name, v.String(), name)
}

func (t *Table) indexByID(id uint64) *command.KVIndex {
	for _, ix := range t.Record.Indexes {
		if ix.Spec.Id == id {
			return ix
		}
	}
	return nil
}

// voidVerdicts makes all verdicts useless that the leader has obtained so far.
func (s *stage) voidVerdicts() {
	if HasUnique(s.Record) {
		s.Record.UniqueEpoch++
		s.amended = true
	}
}

// Unverified tells whether a unique index has still to be searched for duplicates.
func Unverified(ix *command.KVIndex) bool { return enforced(ix) && !ix.Spec.Verified }

func (s *stage) uniqueStep(c *command.KVUniqueStep) error {
	if c.Reverify {
		s.reverify()
		return nil
	}
	if c.Index == 0 {
		s.voidVerdicts()
		return nil
	}
	switch ix := s.indexByID(c.Index); {
	case ix != nil && Building(ix) && IndexesOverQuota(s.Record):
		return dc.Errorf(dc.OverQuota, "kv.index", "", "the build has stopped at the table's quota")
	case ix == nil || Building(ix):
		return dc.Errorf(dc.Busy, "kv.index", "", "the index is not built in all groups")
	case c.Duplicates == nil && ix.Overfull > 0:
		return dc.Errorf(dc.TooLarge, "kv.index", "", "a row has values that the index cannot hold")
	case c.Duplicates == nil:
		s.voidVerdicts()
	case Unverified(ix):
		ix.Spec.Verified, ix.Spec.Failed, s.amended = !*c.Duplicates, *c.Duplicates, true
		newEdition(s.tx, s.id, s.Record)
	}
	return nil
}

func (s *stage) reverify() {
	if s.Record.Reverify, s.amended = false, true; s.Record.Home != 0 {
		return
	}
	for _, ix := range s.Record.Indexes {
		ix.Spec.Verified = false
	}
	newEdition(s.tx, s.id, s.Record)
	resumeIndexing(s.tx, s.id, s.Record)
}
