package kv

import (
	"bytes"
	"cmp"
	"iter"
	"math"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// Permission checks of the reads that the kernel cannot judge: scans, watches and the past.
//
// Three sets of modes count for the past: those of its own time, those that the same rows and directories have today
// (follow.go), and those of whatever has their keys today. A row or directory that was removed counts with the last
// mode that it had, so that removing a row does not undo a chmod.

// A Viewer decides what one caller may see of a table. The nil Viewer allows everything. It is not for concurrent use.
type Viewer struct {
	now    Rows
	table  uint64
	caller *command.KVCaller
	today  *Guard
	ranges *Table // nil until a rename is followed

	followed *map[renameID]Entry // where renamed rows have ended up; a pointer keeps Viewer comparable
}

// NewViewer returns the viewer of a caller on the present rows of a table; nil if there is no caller, or it is root.
func NewViewer(op string, now Rows, table uint64, c *command.KVCaller) *Viewer {
	if c.GetUid() == 0 {
		return nil
	}
	v := &Viewer{now: now, table: table, caller: c, followed: &map[renameID]Entry{}}
	v.today = newGuard(op, c, v.last)
	return v
}

// last returns the record of a key as it is or, if it was removed, as history has it last.
func (v *Viewer) last(key []byte) *command.KVRow {
	if r := rowOrExpired(v.now, v.table, key); r != nil {
		return r
	}
	stored := rowKey(v.table, key)
	span := storage.Span{Start: undoKey(stored, 0), End: undoKey(stored, math.MaxUint64), Reverse: true}
	for _, before := range v.now.Scan(span) {
		if len(before) > 0 {
			return decodeRow(bytes.Clone(before))
		}
	}
	return nil
}

func (v *Viewer) guard(rows Rows) *Guard { return NewGuard(v.today.op, rows, v.table, v.caller) }

// CheckNow returns dc.Denied unless the caller can get to a key of the present and has the rights to row, which is what
// is there, or nil.
func (v *Viewer) CheckNow(key []byte, row *command.KVRow, want dc.Right) error {
	if v == nil {
		return nil
	}
	g := v.guard(v.now)
	return cmp.Or(g.reach(key, len(key)+1), g.require(key, row, want))
}

// CheckPast is CheckNow for a row of then, which is what [At] has returned, or the present for a row from [VersionAt].
// The empty key is the table.
func (v *Viewer) CheckPast(then Rows, key []byte, row *command.KVRow, want dc.Right) error {
	if v == nil {
		return nil
	}
	if len(key) == 0 {
		return v.today.reach(nil, 0)
	}
	g, named := v.guard(then), len(key)+1
	err := cmp.Or(g.reach(key, named), g.require(key, row, want), v.checkToday(key, named, want))
	if revision := revisionOf(then); revision != 0 {
		return cmp.Or(err, v.since(revision).check(key, named, want))
	}
	if err != nil || row == nil || row.Created == storedRow(v.now, v.table, key).GetCreated() {
		return err
	}
	return g.require(key, lastVersion(v.now, v.table, key, row), want)
}

// A laterGuard judges the rows and directories of one revision by the modes that they have today.
type laterGuard struct {
	*Viewer
	revision uint64
	dirs     *Guard
}

func (v *Viewer) since(revision uint64) laterGuard {
	find := func(key []byte) *command.KVRow { return v.follow(key, revision).Row }
	return laterGuard{v, revision, newGuard(v.today.op, v.caller, find)}
}

// check also takes the right to get to the row's new key, if it was renamed and more than its name is wanted.
func (g laterGuard) check(key []byte, named int, want dc.Right) error {
	if err := g.dirs.reach(key, named); err != nil || want == 0 {
		return err
	}
	end := g.follow(key, g.revision)
	if string(end.Key) == otherGroup {
		if end.Row.Uid != g.caller.Uid {
			return dc.Errorf(dc.Denied, g.dirs.op, shorten(key),
				"it was renamed into another group, so only its owner (uid %d) may read its past", end.Row.Uid)
		}
	} else if !bytes.Equal(end.Key, key) && g.today.reach(end.Key, len(end.Key)+1) != nil {
		return dc.Errorf(dc.Denied, g.dirs.op, shorten(key),
			"it was moved to a directory that uid %d may not search", g.caller.Uid)
	}
	return g.dirs.require(key, end.Row, want)
}

func (v *Viewer) checkToday(key []byte, named int, want dc.Right) error {
	if err := v.today.reach(key, named); err != nil || want == 0 {
		return err
	}
	return v.today.require(key, v.last(key), want)
}

// namedBy tells how much of every key a prefix names: up to its last slash.
func namedBy(prefix []byte) int { return max(0, bytes.LastIndexByte(prefix, '/')) }

// CheckPrefix returns dc.Denied unless the caller may list the directory that a prefix lies in.
func (v *Viewer) CheckPrefix(prefix []byte) error {
	if v == nil {
		return nil
	}
	return v.guard(v.now).reach(prefix, namedBy(prefix))
}

// Scan is [Scan] of rows, which are the present ones or, if isPast, earlier ones. It yields each row with whether the
// caller may list it and has the rights to it. The entry of a row that it may not see is empty.
func (v *Viewer) Scan(rows Rows, isPast bool, table uint64, s ScanSpec, want dc.Right) iter.Seq2[Entry, bool] {
	return func(yield func(Entry, bool) bool) {
		if v == nil {
			Scan(rows, table, s)(func(e Entry) bool { return yield(e, true) })
			return
		}
		g, named := v.guard(rows), namedBy(s.Prefix)
		later := v.since(revisionOf(rows))
		sees := func(key []byte, row *command.KVRow, want dc.Right) bool {
			return g.reach(key, named) == nil && g.require(key, row, want) == nil &&
				(!isPast || v.checkToday(key, named, want) == nil && later.check(key, named, want) == nil)
		}
		// Bounds inside a closed directory could be used to guess its names, by whether something was left out.
		for _, bound := range [][]byte{s.Prefix, s.From, s.To, s.After} {
			if bytes.IndexByte(bound, '/') >= 0 && !sees(bound, nil, 0) && !yield(Entry{}, false) {
				return
			}
		}
		for e := range scanRecords(rows, table, s) {
			seen := !e.Row.Dir && sees(e.Key, e.Row, want)
			if e.Row.Dir {
				g.walk(e.Key)
				g.enter(e.Key, e.Row)
			} else if !seen && !yield(Entry{}, false) || seen && !yield(e, true) {
				return
			}
			if !s.Reverse { // from here on the record of a directory comes before its rows, and need not be looked up
				g.find = func([]byte) *command.KVRow { return nil }
			}
		}
	}
}

// Visible returns the changes below a prefix that the caller may see: puts of rows that it may read, and deletes of rows
// that it could list.
func (v *Viewer) Visible(changes []Change, prefix []byte) (visible []Change) {
	if v == nil {
		return changes
	}
	var then *Guard
	var later laterGuard
	at, named := uint64(0), namedBy(prefix)
	for _, c := range changes {
		revision, want := c.Revision, dc.MayRead
		if c.Row == nil {
			revision, want = c.Revision-1, 0
		}
		if then == nil || revision != at {
			then, later, at = v.guard(past{now: v.now, revision: revision}), v.since(revision), revision
		}
		denied := cmp.Or(then.reach(c.Key, named), then.require(c.Key, c.Row, want), v.checkToday(c.Key, named, want))
		if denied == nil && later.check(c.Key, named, want) == nil {
			visible = append(visible, c)
		}
	}
	return visible
}
