package dbindex

import (
	"encoding/binary"
	"math/rand/v2"
)

// An Engine is a kind of database. Its value is the byte of the index on which each process holds its presence lock.
type Engine uint64

// The engines.
const (
	LMDB   Engine = 0
	SQLite Engine = 128
)

const (
	// HeaderBytes is the size of a Header, and the least size of an index that is in use.
	HeaderBytes = 192
	// Tags is the number of different values of a Tag.
	Tags = 1 << (31 - pidBits)

	completeAt = 127 // neither engine uses this byte

	sqliteVersion    = 3007000
	sqliteIsInitAt   = 12
	sqliteChecksumAt = 40

	lmdbMagic                       = 0xBEEFC0DE
	slotsAt, slotBytes, slotPIDAt   = 128, 64, 8
	metaMagicAt, metaPageBytesAt    = 16, 40
	metaCommitAt                    = 144
	metaVersionAt, metaVersion      = 20, 1
	pidBits                         = 22 // PID_MAX_LIMIT
	mutexKindAt, mutexShared        = 16, 0x80
	mutexOptions, mutexOwnerThreads = 0x310, 0x3fffffff // robust and elision; FUTEX_TID_MASK
)

var native = binary.NativeEndian

// A Header is the beginning of an index, or of a meta page in LMDB's data file.
type Header [HeaderBytes]byte

func (h *Header) word(at int) uint32 { return native.Uint32(h[at:]) }

// Is tells whether the engine has initialized the index.
func (h *Header) Is(e Engine) bool {
	return e == SQLite && h.word(0) == sqliteVersion || e == LMDB && h.word(0) == lmdbMagic
}

// Complete tells that the last holder has published all its stores, and the writes that they refer to.
func (h *Header) Complete() bool { return h[completeAt] == 1 }

// SetComplete changes that mark.
func (h *Header) SetComplete(complete bool) {
	if h[completeAt] = 0; complete {
		h[completeAt] = 1
	}
}

// An lmdbLayout has the offsets of the two mutexes, and of the number of the last commit.
type lmdbLayout struct {
	format                    uint32 // the whole of MDB_LOCK_FORMAT
	readers, writer, commitAt int
}

// lmdbLayouts are those that are proved. A mutex has 40 bytes on amd64, and 48 on arm64.
var lmdbLayouts = [...]lmdbLayout{
	{0x00010001, 8, 64, 48}, // the releases 0.9
	{0x00010001, 8, 128, 56},
	{0x2c2f6002, 24, 64, 8}, // the branch mdb.master
	{0x2cd82002, 24, 128, 8},
}

// layout gives the offsets of LMDB's mutexes and of the number of its last commit. mutexes is nil for any other layout.
func (h *Header) layout() (mutexes []int, commitAt int) {
	isMutex := func(at int) bool { return h.word(at+mutexKindAt)&^mutexOptions == mutexShared }
	for _, l := range lmdbLayouts {
		if h.Is(LMDB) && h.word(4) == l.format && isMutex(l.readers) && isMutex(l.writer) {
			return []int{l.readers, l.writer}, l.commitAt
		}
	}
	return nil, 0
}

// Foreign tells that a build of the engine has initialized the index in a layout that is not proved.
func (h *Header) Foreign(e Engine) bool {
	if e == SQLite {
		return h[sqliteIsInitAt] == 1 && !h.Is(SQLite)
	}
	return !h.Movable()
}

// Movable tells whether Held and Repair understand the index.
func (h *Header) Movable() bool {
	mutexes, _ := h.layout()
	return mutexes != nil || !h.Is(LMDB)
}

// Repair makes an index safe to use that may lack its last holder's commits. Only LMDB needs the arguments.
//
// SQLite rebuilds its index from the log when the header's checksum is wrong. The other fields must stay, because a
// writer in the middle of a transaction reads them without a check. LMDB's mutexes are freed, except those whose
// holders are alive.
func (h *Header) Repair(lastCommit uint64, alive Mutexes) {
	if h.Is(SQLite) {
		native.PutUint64(h[sqliteChecksumAt:], rand.Uint64())
	}
	if mutexes, commitAt := h.layout(); mutexes != nil {
		if alive&Writer != 0 { // it may be in the middle of a commit
			lastCommit = min(lastCommit, native.Uint64(h[commitAt:]))
		}
		native.PutUint64(h[commitAt:], lastCommit)
		for i, at := range mutexes {
			if alive&(1<<i) == 0 {
				clear(h[at : at+mutexKindAt])
			}
		}
	}
}

// Meta parses a meta page of LMDB. The first is at offset 0, and gives the offset of the second.
func (h *Header) Meta() (commit uint64, second int64, ok bool) {
	return native.Uint64(h[metaCommitAt:]), int64(h.word(metaPageBytesAt)), h.IsMeta()
}

// IsMeta tells whether a data file begins as in the layouts that are proved. Some builds differ from those in their
// index too, but not in its format word: Node's package lmdb has a third mutex.
func (h *Header) IsMeta() bool {
	return h.word(metaMagicAt) == lmdbMagic && h.word(metaVersionAt) == metaVersion
}

// A Tag keeps the process ids of one connection apart from those of others. LMDB tells its readers by their ids, and
// different tasks have the same ones. Tag 0 changes nothing.
type Tag uint32

// Byte translates the byte of the lock by which a reader shows that it is alive, which is its process id.
func (t Tag) Byte(at uint64) uint64 {
	if at%(1<<pidBits) == 0 {
		return at
	}
	return at ^ uint64(t)<<pidBits
}

// Translate converts pages at off from what the file has to what the connection's processes see, or back.
func (t Tag) Translate(off int64, pages []byte) {
	for at := int(max(slotsAt-off, 0)) + slotPIDAt; t != 0 && at+4 <= len(pages); at += slotBytes {
		native.PutUint32(pages[at:], uint32(t.Byte(uint64(native.Uint32(pages[at:])))))
	}
}
