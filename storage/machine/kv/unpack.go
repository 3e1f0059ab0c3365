package kv

import (
	"bytes"
	"iter"
	"slices"

	"missingos/storage"
	"missingos/storage/tuple"
)

// Rows is a state in which the rows that lie in packs are as all others. Whatever reads rows takes this type, so that a shard's own reader, which lacks
// them, cannot be passed by mistake.
type Rows interface {
	storage.Reader
	unpacks()
}

// Unpacked gives the rows of a shard's state. They are not for concurrent use.
func Unpacked(stored storage.Reader) Rows { return &unpacked{stored: stored} }

type unpacked struct {
	stored storage.Reader

	table  []byte // the prefix of the table that was asked about last
	extent extent // of that
	// The last search for a pack: for the keys from asked up to the pack's it finds the same, and without a pack none for any after asked.
	asked []byte
	found pack
	alone []byte // the last row within the extent that was found by itself: it is read before it is written
}

func (*unpacked) unpacks() {}

func (u *unpacked) Get(key []byte) ([]byte, bool) {
	v, ok := u.stored.Get(key)
	if !u.mayBePacked(key) {
		return v, ok
	}
	if ok {
		u.alone = append(u.alone[:0], key...)
		return v, true
	}
	if p, ok := u.from(key); ok {
		if r, ok := p.find(key); ok {
			return p.appendRow(nil, r), true
		}
	}
	return nil, false
}

func (u *unpacked) mayBePacked(key []byte) bool {
	return key[0] == rowRow && u.extentOf(key).meets(key, key)
}

func (u *unpacked) extentOf(stored []byte) *extent {
	if !bytes.Equal(u.table, stored[:tableBytes]) {
		*u = unpacked{stored: u.stored, table: bytes.Clone(stored[:tableBytes]), extent: loadExtent(u.stored, stored)}
	}
	return &u.extent
}

// from finds the only pack that a row can be in: the first of its table whose key is not less.
func (u *unpacked) from(stored []byte) (pack, bool) {
	if bytes.Compare(stored, u.extentOf(stored).greatest) > 0 {
		return pack{}, false
	}
	if u.asked == nil || bytes.Compare(stored, u.asked) < 0 || u.found.key != nil && bytes.Compare(stored[1:], u.found.key[1:]) > 0 {
		u.asked, u.found = bytes.Clone(stored), pack{}
		for k, v := range u.stored.Scan(packsFrom(stored)) {
			u.found = pack{bytes.Clone(k), bytes.Clone(v)}
			break
		}
	}
	return u.found, u.found.key != nil
}

func packsFrom(stored []byte) storage.Span {
	return storage.Span{Start: retag(rowPack, stored), End: tuple.PrefixEnd(retag(rowPack, stored[:tableBytes]))}
}

// Scan takes spans of rows that lie in one table. Rows must not be changed meanwhile.
func (u *unpacked) Scan(span storage.Span) iter.Seq2[[]byte, []byte] {
	if len(span.Start) < tableBytes || span.Start[0] != rowRow || !u.extentOf(span.Start).meets(span.Start, span.End) {
		return u.stored.Scan(span)
	}
	return func(yield func(k, v []byte) bool) {
		next, stop := iter.Pull(u.packsOf(span))
		defer stop()
		m := merger{span: span, next: next}
		for k, v := range u.stored.Scan(span) {
			if !m.before(k, yield) || !yield(k, v) {
				return
			}
		}
		m.before(nil, yield)
	}
}

// packsOf yields the packs that may have rows of a span, in its order.
func (u *unpacked) packsOf(span storage.Span) iter.Seq[pack] {
	return func(yield func(pack) bool) {
		packs := packsFrom(span.Start)
		if packs.Reverse = span.Reverse; span.Reverse && bytes.HasPrefix(span.End, span.Start[:tableBytes]) {
			if last, ok := u.from(span.End); ok {
				packs.End = append(slices.Clip(last.key), 0)
			}
		}
		for k, v := range u.stored.Scan(packs) {
			if !yield(pack{k, v}) || !span.Reverse && bytes.Compare(k[1:], span.End[1:]) >= 0 {
				return
			}
		}
	}
}

// A merger yields the packed rows of a span between its others.
type merger struct {
	span       storage.Span
	next       func() (pack, bool)
	pack       pack
	all, left  []packedRow // of that
	key, value []byte
}

// before yields those that come before a key; before nil, all that are left.
func (m *merger) before(key []byte, yield func(k, v []byte) bool) bool {
	past := func(k []byte) bool {
		return key != nil && k != nil && bytes.Compare(k[1:], key[1:]) > 0 != m.span.Reverse
	}
	for ; ; m.left = m.left[1:] {
		for len(m.left) == 0 {
			if past(m.pack.key) || !m.nextPack() {
				return true
			}
		}
		if m.key = m.pack.appendKey(m.key[:0], m.left[0]); past(m.key) {
			return true
		}
		if bytes.Compare(m.key, m.span.Start) < 0 || bytes.Compare(m.key, m.span.End) >= 0 {
			continue
		}
		if !m.span.KeysOnly {
			m.value = m.pack.appendRow(m.value[:0], m.left[0])
		}
		if !yield(m.key, m.value) {
			return false
		}
	}
}

func (m *merger) nextPack() (ok bool) {
	if m.pack, ok = m.next(); ok {
		if m.all = slices.AppendSeq(m.all[:0], m.pack.rows()); m.span.Reverse {
			slices.Reverse(m.all)
		}
		m.left = m.all
	}
	return ok
}

// An unpackingTx reads as [Unpacked] does, and takes a row out of its pack when it is written or removed.
type unpackingTx struct {
	storage.Tx
	unpacked  unpacked
	expiredMs int64 // rows that expire up to this time are absent
}

func (*unpackingTx) unpacks()                                        {}
func (t *unpackingTx) Get(key []byte) ([]byte, bool)                 { return t.unpacked.Get(key) }
func (t *unpackingTx) Scan(s storage.Span) iter.Seq2[[]byte, []byte] { return t.unpacked.Scan(s) }

func (t *unpackingTx) Set(key, value []byte) {
	t.takeOut(key)
	t.Tx.Set(key, value)
}

func (t *unpackingTx) Delete(key []byte) {
	if !t.takeOut(key) {
		t.Tx.Delete(key)
	}
}

// takeOut tells whether the row was in a pack.
func (t *unpackingTx) takeOut(key []byte) bool {
	u := &t.unpacked
	if !u.mayBePacked(key) {
		return false
	}
	if bytes.Equal(key, u.alone) {
		return false
	}
	if _, alone := t.Tx.Get(key); alone {
		return false
	}
	p, ok := u.from(key)
	if !ok {
		return false
	}
	r, ok := p.find(key)
	if !ok {
		return false
	}
	u.extent.rows--
	u.extent.store(t.Tx)
	if u.found.value = p.without(r); !u.found.empty() || p.stays() {
		t.Tx.Set(p.key, u.found.value)
	} else {
		t.Tx.Delete(p.key)
		u.asked = nil
	}
	return true
}
