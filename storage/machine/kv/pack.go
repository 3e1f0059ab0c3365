package kv

import (
	"bytes"
	"hash/crc32"
	"iter"

	"google.golang.org/protobuf/encoding/protowire"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/tuple"
)

// Sizes of packs. They decide what is stored: to change one takes a new Version.
const (
	packBytes      = 2 * dc.KiB    // a pack is closed when it has so many; that is what the first change of one of its rows writes
	packedRowBytes = packBytes / 4 // of a row's key and value, above which it is stored by itself
	packsToStay    = 16            // one of so many stays when it is empty
	packRows       = 64            // fewer are no bulk: such loads are batches of puts, whose rows are likely to be read and written again
)

// A pack is rows that one load has made, in one record (docs/design/tables.md#packed-rows). Its value is what they have in common, a KVRow without its value, and then for each
// row in order how much of its stored key is as the pack's, the rest of that key, and its value. All but the number have their length before them.
type pack struct {
	key   []byte // the stored key of the last row that it ever had, under rowPack
	value []byte
}

// A packedRow is one of a pack's rows, as parts of its value.
type packedRow struct {
	shared      int
	rest, value []byte
	from, to    int // where it is
}

func (p pack) common() (common []byte, end int) { return takeBytes(p.value, 0) }

func (p pack) rows() iter.Seq[packedRow] {
	return func(yield func(packedRow) bool) {
		var r packedRow
		for _, r.to = p.common(); r.to < len(p.value); {
			shared, n := protowire.ConsumeVarint(p.value[r.to:])
			if n < 0 || shared == 0 || shared > uint64(len(p.key)) {
				panic("kv: a pack does not decode")
			}
			r.shared, r.from = int(shared), r.to
			r.rest, r.to = takeBytes(p.value, r.to+n)
			if r.value, r.to = takeBytes(p.value, r.to); !yield(r) {
				return
			}
		}
	}
}

func takeBytes(b []byte, at int) (_ []byte, end int) {
	v, n := protowire.ConsumeBytes(b[at:])
	if n < 0 {
		panic("kv: a pack does not decode")
	}
	return v, at + n
}

func (p pack) find(stored []byte) (packedRow, bool) {
	for r := range p.rows() {
		if len(stored) == r.shared+len(r.rest) && bytes.Equal(stored[r.shared:], r.rest) && bytes.Equal(stored[1:r.shared], p.key[1:r.shared]) {
			return r, true
		}
	}
	return packedRow{}, false
}

// appendKey appends the key under which a row would be stored by itself, and appendRow what would be stored.
func (p pack) appendKey(b []byte, r packedRow) []byte {
	return append(append(append(b, rowRow), p.key[1:r.shared]...), r.rest...)
}

func (p pack) appendRow(b []byte, r packedRow) []byte {
	common, _ := p.common()
	return append(appendValue(b, r.value), common...)
}

// without gives the value of the pack less a row.
func (p pack) without(r packedRow) []byte { return append(p.value[:r.from:r.from], p.value[r.to:]...) }

func (p pack) empty() bool {
	_, first := p.common()
	return first == len(p.value)
}

// stays tells whether the pack is kept when it is empty. A search passes the tombstones of all that were deleted, until Badger compacts them: these few end it.
func (p pack) stays() bool { return crc32.ChecksumIEEE(p.key)%packsToStay == 0 }

// An extent bounds the stored keys of all rows that a table ever had in packs; both are in it. Without packs both are nil.
type extent struct {
	rows            uint64 // that are in packs now
	least, greatest []byte
}

func loadExtent(r storage.Reader, stored []byte) (e extent) {
	if v, ok := r.Get(extentKey(stored)); ok {
		e.rows, v, _ = tuple.TakeUint(v)
		least, end := takeBytes(v, 0)
		e.least, e.greatest = least, v[end:]
	}
	return e
}

func (e extent) store(tx storage.Tx) {
	tx.Set(extentKey(e.least), append(protowire.AppendBytes(tuple.AppendUint(nil, e.rows), e.least), e.greatest...))
}

// meets tells whether there may be packed rows from one key to another.
func (e extent) meets(least, greatest []byte) bool {
	return e.rows > 0 && bytes.Compare(least, e.greatest) <= 0 && bytes.Compare(e.least, greatest) <= 0
}

// storePacked writes new rows, which are in order and differ in key and value only, to where no pack is.
func (t *unpackingTx) storePacked(rows []stagedRow) {
	if len(rows) == 0 {
		return
	}
	e := *t.unpacked.extentOf(rows[0].stored)
	if e.least == nil || bytes.Compare(rows[0].stored, e.least) < 0 {
		e.least = rows[0].stored
	}
	if last := rows[len(rows)-1].stored; bytes.Compare(last, e.greatest) > 0 {
		e.greatest = last
	}
	e.rows += uint64(len(rows))
	e.store(t.Tx)
	t.unpacked = unpacked{stored: t.Tx} // what it knew is past

	value := protowire.AppendBytes(make([]byte, 0, packBytes+2*packedRowBytes), encodeNumbers(rows[0].row))
	for len(rows) > 0 {
		n := 0
		for size := 0; n < len(rows) && size < packBytes; n++ {
			size += rows[n].bytes()
		}
		last := rows[n-1].stored
		t.Tx.Set(retag(rowPack, last), appendPacked(value, last, rows[:n]))
		rows = rows[n:]
	}
}

func appendPacked(b, last []byte, rows []stagedRow) []byte {
	shared := 0
	for _, r := range rows {
		for shared < min(len(last), len(r.stored)) && last[shared] == r.stored[shared] { // they are in order, so it only grows
			shared++
		}
		b = protowire.AppendBytes(protowire.AppendVarint(b, uint64(shared)), r.stored[shared:])
		b = protowire.AppendBytes(b, r.row.Value)
	}
	return b
}
