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
	sqliteChecksumAt = 40

	lmdbMagic                       = 0xBEEFC0DE
	slotsAt, slotBytes, slotPIDAt   = 128, 64, 8
	metaMagicAt, metaPageBytesAt    = 16, 40
	metaCommitAt                    = 144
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

// layout gives the offsets of LMDB's mutexes and of the number of its last commit. mutexes is nil for any other layout.
func (h *Header) layout() (mutexes []int, commitAt int) {
	isMutex := func(at int) bool { return h.word(at+mutexKindAt)&^mutexOptions == mutexShared }
	readers, writer, commitAt := 8, 64, 48
	if !isMutex(writer) { // a mutex has 48 bytes on arm64, and 40 on amd64
		writer, commitAt = 128, 56
	}
	version := h.word(4) & 0xfff
	if version == 2 {
		readers, commitAt = 24, 8
	}
	if !h.Is(LMDB) || version != 1 && version != 2 || !isMutex(readers) || !isMutex(writer) {
		return nil, 0
	}
	return []int{readers, writer}, commitAt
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
	return native.Uint64(h[metaCommitAt:]), int64(h.word(metaPageBytesAt)), h.word(metaMagicAt) == lmdbMagic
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
