// Package paged reads the state of a group that another process has, a page of rows at a time.
package paged

import (
	"bytes"
	"iter"

	"missingos/storage"
)

// Most scans want one row or all, so pages begin small and grow.
const (
	firstPageRows = 8
	maxPageRows   = 4096
)

// A Row is a key with its value.
type Row struct{ Key, Value []byte }

// A Reader is a function that fetches up to limit rows of a span, and tells whether more follow. Like every
// storage.Reader, it fails by a panic with *storage.Fault.
type Reader func(s storage.Span, limit uint32) (rows []Row, more bool, err error)

var _ storage.Reader = Reader(nil)

func (r Reader) page(s storage.Span, limit uint32) ([]Row, bool) {
	rows, more, err := r(s, limit)
	if err != nil {
		panic(&storage.Fault{Err: err})
	}
	return rows, more
}

func successor(key []byte) []byte { return append(bytes.Clone(key), 0) }

// Get implements [storage.Reader].
func (r Reader) Get(key []byte) ([]byte, bool) {
	if rows, _ := r.page(storage.Span{Start: key, End: successor(key)}, 1); len(rows) > 0 {
		return rows[0].Value, true
	}
	return nil, false
}

// Scan implements [storage.Reader].
func (r Reader) Scan(span storage.Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		for s, limit := span, uint32(firstPageRows); ; limit = min(8*limit, maxPageRows) {
			rows, more := r.page(s, limit)
			for _, row := range rows {
				if !yield(row.Key, row.Value) {
					return
				}
			}
			if !more {
				return
			}
			if last := rows[len(rows)-1].Key; s.Reverse {
				s.End = last
			} else {
				s.Start = successor(last)
			}
		}
	}
}

// CatchFault turns the panic of a reader into an error. Defer it.
func CatchFault(err *error) {
	switch p := recover().(type) {
	case nil:
	case *storage.Fault:
		*err = p.Err
	default:
		panic(p)
	}
}
