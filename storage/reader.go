package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"runtime/debug"
	"sync/atomic"

	"github.com/dgraph-io/badger/v4"

	"missingos/srv/dc"
)

// reader reads a generation at one version.
type reader struct {
	g        *generation
	txn      *badger.Txn
	advanced *atomic.Bool // is set for each key that is reached, deleted or not. Optional.
	garbage  *garbage
}

func (g *generation) reader(at dc.Index) reader {
	return reader{g: g, txn: g.db.NewTransactionAt(uint64(at), false), garbage: &g.garbage}
}

func (r reader) close() { r.txn.Discard() }

func (r reader) advance() {
	if r.advanced != nil && !r.advanced.Load() {
		r.advanced.Store(true)
	}
}

// catchFault, deferred, makes an error of a reader's panic.
func catchFault(err *error) {
	switch f := recover().(type) {
	case nil:
	case *Fault:
		*err = f
	default:
		panic(f)
	}
}

func (r reader) item(key []byte) (_ *badger.Item, there bool) {
	r.advance()
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // tables are mapped, and the disk may fail to read a page
	defer func() { r.panicked(recover()) }()
	item, err := lookup(r.txn, key)
	r.intact()
	if err != nil && !errors.Is(err, badger.ErrKeyNotFound) {
		panic(&Fault{fmt.Errorf("read key %q: %w", key, err)})
	}
	return item, err == nil
}

func (r reader) Get(key []byte) ([]byte, bool) {
	item, there := r.item(key)
	if !there {
		return nil, false
	}
	value, err := item.ValueCopy(nil)
	if err != nil {
		panic(&Fault{fmt.Errorf("read value of key %q: %w", key, err)})
	}
	if item.UserMeta() == largeValue {
		value = r.assemble(key, value)
	}
	return value, true
}

func (r reader) assemble(key, head []byte) []byte {
	if len(head) != 4 {
		panic(&Fault{fmt.Errorf("large value of key %q has a head of %d bytes", key, len(head))})
	}
	n := int(binary.BigEndian.Uint32(head))
	value := make([]byte, 0, n*chunkBytes)
	for i := range n {
		err := badger.ErrKeyNotFound
		if item, there := r.item(chunkKey(key, i)); there {
			err = item.Value(func(v []byte) error { value = append(value, v...); return nil })
		}
		if err != nil {
			panic(&Fault{fmt.Errorf("read chunk %d of %d of key %q: %w", i, n, key, err)})
		}
	}
	return value
}

func (r reader) Scan(s Span) iter.Seq2[[]byte, []byte] {
	return func(yield func([]byte, []byte) bool) {
		r.stored(s, func(key []byte, meta byte, value []byte) bool {
			if meta == largeValue && !s.KeysOnly {
				value = r.assemble(key, value)
			}
			return yield(key, value)
		})
	}
}

// stepVersions is how many versions of a key a scan steps over before it seeks the next key, which costs about as much.
const stepVersions = 16

// stored yields the rows of a span as Badger has them.
//
// It picks among all versions itself. Badger's iterator would, but it steps through every version of every deleted row until it is two rows ahead,
// however far beyond the span those are: finding one extent of a file took as long as reading all that was ever written of it (docs/design/storage.md#scans).
func (r reader) stored(s Span, yield func(key []byte, meta byte, value []byte) bool) {
	inBadger := true // a panic of the caller's is no sign of damage
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if inBadger {
			r.panicked(recover())
		}
	}()
	r.iterate(s, func(key []byte, meta byte, value []byte) bool {
		r.intact()
		inBadger = false
		inBadger = yield(key, meta, value)
		return inBadger
	})
	if inBadger {
		r.intact()
	}
}

func (r reader) iterate(s Span, yield func(key []byte, meta byte, value []byte) bool) {
	it := newIterator(r.txn, sharedPrefix(s), s.Reverse)
	defer it.Close()
	v, from := version{keysOnly: s.KeysOnly}, s.Start
	defer func() { r.garbage.add(v.skipped) }()
	if s.Reverse {
		from = s.End
	}
	for it.Seek(from); it.Valid(); {
		r.advance()
		v.key = it.Item().KeyCopy(v.key)
		beyond := s.End != nil && bytes.Compare(v.key, s.End) >= 0
		if s.Reverse {
			if bytes.Compare(v.key, s.Start) < 0 {
				return
			}
			more := r.newest(it, &v)
			if !beyond && !v.deleted && !yield(v.key, v.meta, v.value) || !more {
				return
			}
			continue
		}
		if beyond {
			return
		}
		if v.take(it.Item()); !v.deleted && !yield(v.key, v.meta, v.value) {
			return
		}
		v.skipped += skipOlder(it, v.key)
	}
}

// A version is a copy of one of Badger's items, which last only until the iterator moves.
type version struct {
	key, value        []byte
	meta              byte
	deleted, keysOnly bool
	skipped           int // tombstones and old versions that the scan has stepped over
}

func (v *version) take(item *badger.Item) {
	if v.meta, v.deleted = item.UserMeta(), item.IsDeletedOrExpired(); v.deleted {
		v.skipped++
	}
	if v.deleted || v.keysOnly {
		return
	}
	var err error
	if v.value, err = item.ValueCopy(v.value); err != nil {
		panic(&Fault{fmt.Errorf("read value of key %q: %w", v.key, err)})
	}
}

func isAt(it *badger.Iterator, key []byte) bool {
	return it.Valid() && bytes.Equal(it.Item().Key(), key)
}

// skipOlder moves a forward iterator from the newest version of a key to the next key.
func skipOlder(it *badger.Iterator, key []byte) (skipped int) {
	for n := range stepVersions {
		if it.Next(); !isAt(it, key) {
			return n
		}
	}
	it.Seek(append(key, 0))
	return stepVersions
}

// newest takes the newest version of v's key from a reverse iterator, which is at the oldest, and moves that to the key before. It tells whether there can be one.
func (r reader) newest(it *badger.Iterator, v *version) (more bool) {
	for range stepVersions {
		v.take(it.Item())
		if it.Next(); !isAt(it, v.key) {
			return true
		}
		if !v.deleted { // else take has counted it
			v.skipped++
		}
	}
	if item, there := r.item(v.key); there {
		v.take(item)
	} else {
		v.deleted = true
	}
	before := keyBefore(v.key)
	it.Seek(before)
	return len(before) > 0
}

// keyBefore gives the greatest key that a shard can have below key; it is empty if there is none.
func keyBefore(key []byte) []byte {
	last := len(key) - 1
	if key[last] == 0 {
		return key[:last]
	}
	before := bytes.Repeat([]byte{0xff}, len(chunkPrefix)+MaxRowKeyBytes+4) // as long as a chunk's can be
	copy(before, key)
	before[last]--
	return before
}

// sharedPrefix is a prefix of all keys of the span, with which Badger leaves out tables that cannot matter. A reverse scan starts at
// its End, which must have the prefix too.
func sharedPrefix(s Span) []byte {
	n := 0
	for n < min(len(s.Start), len(s.End)) && s.Start[n] == s.End[n] {
		n++
	}
	return s.Start[:n]
}
