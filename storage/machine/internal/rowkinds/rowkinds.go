// Package rowkinds declares what the restore of a backup does with each kind of replicated row.
//
// A kind is the byte that begins a row's key, or follows the prefix that all keys of a state machine have. A restore
// deletes only the kinds that are declared as rebuilt or dropped, so a forgotten declaration loses nothing. The tests
// fail for a kind in the source or in a release's backup that has no declaration, and for a restore that does not do
// what is declared. docs/installing.md has the same for the files in a node's directory.
package rowkinds

import (
	"missingos/storage"
	"missingos/storage/edit"
	"missingos/storage/tuple"
)

// A fate is what a restore does with the rows of a kind.
type fate int

const (
	restored fate = iota // they come back; unless a reason is given, byte for byte
	rebuilt              // they are deleted, and made again from other rows
	dropped              // they are deleted
)

// A kind declares the rows whose keys begin with one byte.
type kind struct {
	tag  byte
	what string
	fate fate
	why  string // they are rebuilt or dropped, or how restored ones are changed
}

// A Table has the kinds of one state machine.
type Table struct {
	prefix string // of all its keys
	kinds  []kind
}

// Clear deletes the rows that are rebuilt or dropped.
func (t Table) Clear(e *edit.Editor) {
	for _, k := range t.kinds {
		if k.fate != restored {
			start := append([]byte(t.prefix), k.tag)
			e.Delete(storage.Span{Start: start, End: tuple.PrefixEnd(start)})
		}
	}
}
