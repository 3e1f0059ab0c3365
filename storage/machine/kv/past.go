package kv

import (
	"bytes"
	"iter"
	"math"
	"sync"

	"missingos/srv/dc"
	"missingos/storage"
)

// At gives the rows of a table as they were at a revision, for [Row], [List] and [Scan]; for 0 as they are. dc.Stale if that is not kept, dc.Invalid if it has not come.
func At(r Rows, op string, table, revision uint64) (Rows, error) {
	if revision == 0 {
		return r, nil
	}
	expiredMs := sync.OnceValue(func() int64 { return min(expiredBy(r), timeOf(r, table, revision)) })
	return past{r, revision, expiredMs}, kept(r, op, table, revision)
}

func kept(r storage.Reader, op string, table, revision uint64) error {
	switch t, now := loadTable(r, table), loadState(r).Revision; {
	case revision > now:
		return dc.Errorf(dc.Invalid, op, "", "revision %d has not come: the latest is %d", revision, now)
	case t.HistoryMs == 0:
		return dc.Errorf(dc.Stale, op, "", dc.TableHasNoHistory)
	case revision < t.Oldest:
		return dc.Errorf(dc.Stale, op, "", "revision %d is not kept any more: the oldest is %d (history in .dc/ctl)", revision, t.Oldest)
	}
	return nil
}

// past reads rows of one table through its undo records (docs/design/tables.md#history). An empty record says that there was no row.
type past struct {
	now       Rows
	revision  uint64
	expiredMs func() int64 // rows that had expired by this time are absent; may be nil
}

func (past) unpacks() {}

// revisionOf returns the revision that rows from [At] are of, also through [Part.Of]; 0 for the present.
func revisionOf(r Rows) uint64 {
	if part, ok := r.(partReader); ok {
		r = part.Rows
	}
	then, _ := r.(past)
	return then.revision
}

func (p past) Get(stored []byte) ([]byte, bool) {
	for _, before := range p.now.Scan(storage.Span{Start: undoKey(stored, p.revision+1), End: undoKey(stored, math.MaxUint64)}) {
		return bytes.Clone(before), len(before) > 0
	}
	return p.now.Get(stored)
}

func (p past) Scan(span storage.Span) iter.Seq2[[]byte, []byte] {
	order := 1
	if span.Reverse {
		order = -1
	}
	return func(yield func(k, v []byte) bool) {
		next, stop := iter.Pull2(p.undone(span))
		defer stop()
		key, u, more := next()
		for k, v := range p.now.Scan(span) {
			changed := false
			for ; more && order*bytes.Compare(key, k) <= 0; key, u, more = next() {
				if changed = u.since && bytes.Equal(key, k); len(u.before) > 0 && !yield(key, u.before) {
					return
				}
			}
			if !changed && !yield(k, v) {
				return
			}
		}
		for more && (len(u.before) == 0 || yield(key, u.before)) {
			key, u, more = next()
		}
	}
}

// An undo tells whether a key has changed since the revision, and what it was then.
type undo struct {
	since  bool
	before []byte
}

// undone yields every key of a span that has undo records: also those that have not changed since, or a short scan would search far for one that has.
func (p past) undone(span storage.Span) iter.Seq2[[]byte, undo] {
	return func(yield func([]byte, undo) bool) {
		var key []byte
		var u undo
		for k, before := range p.now.Scan(storage.Span{Start: retag(rowUndo, span.Start), End: retag(rowUndo, span.End), Reverse: span.Reverse}) {
			stored, revision := takeUndo(k)
			if bytes.Compare(stored, span.Start) < 0 { // the span begins just after that key
				continue
			}
			if !bytes.Equal(stored, key) {
				if key != nil && !yield(key, u) {
					return
				}
				key, u = stored, undo{}
			}
			if revision > p.revision && (span.Reverse || !u.since) {
				u = undo{true, bytes.Clone(before)}
			}
		}
		if key != nil {
			yield(key, u)
		}
	}
}
