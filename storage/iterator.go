package storage

import (
	"bytes"
	"fmt"
	"io"
	"reflect"
	"unsafe"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/table"
	"github.com/dgraph-io/badger/v4/y"
)

// With the option OnBlockRead, Badger verifies each block that it reads, but takes a bad block for the end of the table
// and reports nothing. A lookup then finds nothing or an older version, and a scan leaves rows out. The only trace is
// an unexported field of the table's iterator. So all reads use the iterators of this file, which look at that field
// after each move and panic with a *Fault. Never call Txn.Get or Txn.NewIterator elsewhere.
//
// The program does not start if an upgrade of Badger renames one of these fields or changes its type, and the tests in
// iterator_test.go fail if their meaning changes.
var (
	iteratorSource = fieldOf[badger.Iterator, y.Iterator]("iitr")
	tableError     = fieldOf[table.Iterator, error]("err")
	tableOptions   = fieldOf[table.Iterator, int]("opt")
	levelCurrent   = fieldOf[table.ConcatIterator, *table.Iterator]("cur")
	levelTables    = fieldOf[table.ConcatIterator, []*table.Iterator]("iters")
	mergeSides     = [...]mergeSide{sideOf("left"), sideOf("right")}
)

// A mergeSide is one of the two inputs of a table.MergeIterator.
type mergeSide struct {
	input field[table.MergeIterator, y.Iterator]
	level field[table.MergeIterator, *table.ConcatIterator] // used in place of input unless it is nil
}

func sideOf(name string) mergeSide {
	return mergeSide{
		input: fieldOf[table.MergeIterator, y.Iterator](name, "iter"),
		level: fieldOf[table.MergeIterator, *table.ConcatIterator](name, "concat"),
	}
}

// A field is the offset of a field of type F in the struct S.
type field[S, F any] uintptr

func fieldOf[S, F any](path ...string) (offset field[S, F]) {
	t := reflect.TypeFor[S]()
	for _, name := range path {
		f, ok := t.FieldByName(name)
		if !ok || len(f.Index) != 1 {
			panic(fmt.Sprintf("storage: %v has no field %s", t, name))
		}
		t, offset = f.Type, offset+field[S, F](f.Offset)
	}
	if want := reflect.TypeFor[F](); t != want {
		panic(fmt.Sprintf("storage: field %v of %v has type %v, want %v", path, reflect.TypeFor[S](), t, want))
	}
	return offset
}

func (f field[S, F]) in(s *S) *F { return (*F)(unsafe.Add(unsafe.Pointer(s), f)) }

// newIterator returns an iterator over all versions of the keys with a prefix.
func newIterator(txn *badger.Txn, prefix []byte, reverse bool) *badger.Iterator {
	it := txn.NewIterator(badger.IteratorOptions{Prefix: prefix, Reverse: reverse, AllVersions: true})
	source := iteratorSource.in(it)
	*source = checked(*source)
	return it
}

// lookup does what Txn.Get does. The item stays valid, because it is a copy and the value log is not used.
func lookup(txn *badger.Txn, key []byte) (*badger.Item, error) {
	if len(key) == 0 {
		return nil, badger.ErrEmptyKey
	}
	it := txn.NewKeyIterator(key, badger.IteratorOptions{}) // uses the bloom filters
	defer it.Close()
	source := iteratorSource.in(it)
	*source = &oneVersion{Iterator: checked(*source), key: key}
	if it.Seek(key); !it.Valid() || it.Item().IsDeletedOrExpired() {
		return nil, badger.ErrKeyNotFound
	}
	return it.Item(), nil
}

// oneVersion ends after the entry that Seek finds, or before it if that has another key. Badger would read ahead.
type oneVersion struct {
	y.Iterator
	key  []byte
	done bool
}

func (o *oneVersion) Next() { o.done = true }

func (o *oneVersion) Valid() bool {
	return !o.done && o.Iterator.Valid() && bytes.Equal(y.ParseKey(o.Key()), o.key)
}

// checked wraps all iterators of tables in a tree of iterators that has not moved yet.
func checked(it y.Iterator) y.Iterator {
	switch it := it.(type) {
	case *table.Iterator:
		return checkedTable{it}
	case *table.ConcatIterator:
		return checkedLevel{it}
	case *table.MergeIterator:
		for _, side := range mergeSides {
			input := side.input.in(it)
			*input, *side.level.in(it) = checked(*input), nil
		}
	}
	return it
}

type checkedTable struct{ *table.Iterator }

func (t checkedTable) Rewind() { t.Iterator.Rewind(); t.check() }

func (t checkedTable) Next() { t.Iterator.Next(); t.check() }

// Seek splits a reverse seek into its two steps, a forward seek and a step back, since the second clears the error of
// the first.
func (t checkedTable) Seek(key []byte) {
	options := tableOptions.in(t.Iterator)
	reversed := *options & table.REVERSED
	*options &^= reversed
	t.Iterator.Seek(key)
	*options |= reversed
	if t.check(); reversed != 0 && !bytes.Equal(t.Key(), key) {
		t.Next()
	}
}

// check accepts a nil iterator, which stands for a table that a level has not reached.
func (t checkedTable) check() {
	if t.Iterator == nil || t.Valid() {
		return
	}
	if err := *tableError.in(t.Iterator); err != io.EOF {
		panic(corrupt("", "a block of a table is damaged: %v", err))
	}
}

// checkedLevel iterates over the tables of one level, one after another.
type checkedLevel struct{ *table.ConcatIterator }

func (l checkedLevel) current() checkedTable { return checkedTable{*levelCurrent.in(l.ConcatIterator)} }

func (l checkedLevel) Rewind() { l.ConcatIterator.Rewind(); l.current().check() }

func (l checkedLevel) Next() {
	before := l.current()
	if l.ConcatIterator.Next(); l.current() != before { // it may have passed several tables
		for _, t := range *levelTables.in(l.ConcatIterator) {
			checkedTable{t}.check()
		}
	}
}

func (l checkedLevel) Seek(key []byte) {
	l.ConcatIterator.Seek(key)
	t := l.current()
	if t.check(); t.Iterator != nil && *tableOptions.in(t.Iterator)&table.REVERSED != 0 {
		t.Seek(key) // again, because an error may have been cleared
	}
}
