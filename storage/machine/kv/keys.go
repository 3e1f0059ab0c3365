package kv

import (
	"bytes"
	"iter"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/tuple"
)

// Rows by first byte:
//
//	r<table><segment>...   KVRow; segments end by themselves, so keys sort as paths: all below "a" before "a-b"
//	p<table><segment>...   a pack of rows, under the key of the last
//	e<table>               the extent of those
//	t<table>               KVTable
//	z<number>              an idset of dropped tables that have no KVTable any more
//	g<table><segment>      KVRange; the segment is its start, none that of the first
//	b<table>               the starts of those: see bounds
//	s                      KVState
//	a                      KVHolders
//	x<ms><table><path>     when a row is to go (empty); without a path, when history is
//	h<table><segment>...00<revision>   the KVRow that a change replaced; empty if there was none
//	c<table><revision><segment>...     the mark of that change: its time and kind
//	v<table><segment>...00<revision>   the KVRow that was replaced then, in a table with versions; under revision 0 the list of those kept
//	w<table><segment>...   KVRemoved
//	y<table><index><value><segment>... an entry of a JSON index (empty)
//	d<table><index><position>          KVTextKeys, in the queue of a text index
//	f<table><index>...                 a record of a text index, as storage/text writes it
//	uv<digest>             the claim of a prepared transaction on a value of a unique index
//	ut<id><digest>         that transaction has such a claim (empty)
//	o                      KVMove, of the range that is leaving
//	m<group>               the last move from that group that was concluded here
//	n<id>                  KVLend, an intent
//	l<table><segment>      that row has one (empty)
//	q<group><id>           KVReceipt of an intent of that group
//	i<table><segment>      the id of the prepared transaction that has locked that row
//	j<id>                  KVPrepare; without an id, KVIntents
//	k<id>                  KVOutcome of a committed transaction; without an id, the highest id that was aborted
const (
	rowRow       = 'r'
	rowPack      = 'p'
	rowExtent    = 'e'
	rowTable     = 't'
	rowExpiry    = 'x'
	rowRange     = 'g'
	rowUndo      = 'h'
	rowMark      = 'c'
	rowBounds    = 'b'
	rowTextQueue = 'd'
	rowText      = 'f'
	rowVersion   = 'v'
	rowRemoved   = 'w'
	rowEntry     = 'y'
	rowClaim     = 'u'
	rowConcluded = 'm'
	rowIntent    = 'n'
	rowLock      = 'i'
	rowPrepared  = 'j'
	rowOutcome   = 'k'
	rowLent      = 'l'
	rowReceipt   = 'q'
	rowFolded    = 'z'

	tableBytes = 1 + 8 // of a key, up to the end of its table
)

var stateKey, outgoingKey = []byte{'s'}, []byte{'o'}

func boundsKey(table uint64) []byte    { return tuple.AppendUint([]byte{rowBounds}, table) }
func concludedKey(group uint64) []byte { return tuple.AppendUint([]byte{rowConcluded}, group) }
func intentKey(id uint64) []byte       { return tuple.AppendUint([]byte{rowIntent}, id) }

// extentKey is that of the table of a stored key.
func extentKey(stored []byte) []byte { return retag(rowExtent, stored[:tableBytes]) }

func lentKey(table uint64, row []byte) []byte { return retag(rowLent, rowKey(table, row)) }

// rangeKey is where the range that starts at a route is kept; nil is the first one's start, and the prefix of all.
func rangeKey(table uint64, start []byte) []byte { return retag(rowRange, dirKey(table, start)) }

func receiptKey(group, id uint64) []byte {
	return tuple.AppendUint(tuple.AppendUint([]byte{rowReceipt}, group), id)
}

func tableKey(table uint64) []byte    { return tuple.AppendUint([]byte{rowTable}, table) }
func tablePrefix(table uint64) []byte { return tuple.AppendUint([]byte{rowRow}, table) }

// rowKey is the key of a row, and the prefix of everything below it.
func rowKey(table uint64, key []byte) []byte {
	return appendRowKey(make([]byte, 0, tableBytes+len(key)+keySlack), table, key)
}

// keySlack is by how much most keys grow when they are stored.
const keySlack = 8

func appendRowKey(b []byte, table uint64, key []byte) []byte {
	b = tuple.AppendUint(append(b, rowRow), table)
	for i := bytes.IndexByte(key, '/'); i >= 0; i = bytes.IndexByte(key, '/') {
		b, key = tuple.AppendString(b, key[:i]), key[i+1:]
	}
	return tuple.AppendString(b, key)
}

// parentsOf yields the directories on the way to a key, from the top.
func parentsOf(key []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for at := 0; ; at++ {
			i := bytes.IndexByte(key[at:], '/')
			if at += i; i < 0 || !yield(key[:at]) {
				return
			}
		}
	}
}

// partialKey is the prefix of all keys whose text begins with prefix.
func partialKey(table uint64, prefix []byte) []byte {
	b := tablePrefix(table)
	if len(prefix) == 0 {
		return b
	}
	segments := bytes.Split(prefix, []byte{'/'})
	for _, s := range segments[:len(segments)-1] {
		b = tuple.AppendString(b, s)
	}
	return tuple.AppendPartial(b, segments[len(segments)-1])
}

// dirKey is the prefix of everything in a directory; "" is the table.
func dirKey(table uint64, dir []byte) []byte {
	if len(dir) == 0 {
		return tablePrefix(table)
	}
	return rowKey(table, dir)
}

// pathOf is rowKey's inverse.
func pathOf(stored []byte) []byte {
	rest := stored[tableBytes:]
	var path []byte
	for len(rest) > 0 {
		segment, after, ok := tuple.TakeString(rest)
		if !ok {
			panic("kv: a row's key does not decode")
		}
		if path != nil {
			path = append(path, '/')
		}
		path, rest = append(path, segment...), after
	}
	return path
}

func under(prefix []byte) storage.Span {
	return storage.Span{Start: prefix, End: tuple.PrefixEnd(prefix)}
}

func keysUnder(prefix []byte) storage.Span {
	return storage.Span{Start: prefix, End: tuple.PrefixEnd(prefix), KeysOnly: true}
}

// CheckKey tells what is wrong with a key: empty, too long, an empty segment, or one that is longer than a file name may be.
func CheckKey(op string, key []byte) error {
	if len(key) == 0 {
		return dc.Errorf(dc.Invalid, op, "", "a key cannot be empty")
	}
	if len(key) > dc.MaxKeyBytes {
		return dc.Errorf(dc.NameTooLong, op, shorten(key), "a key of %d bytes exceeds the limit of %d KiB (MaxKeyBytes)", len(key), dc.MaxKeyBytes/dc.KiB)
	}
	for segment := range bytes.SplitSeq(key, []byte{'/'}) {
		if len(segment) == 0 {
			return dc.Errorf(dc.Invalid, op, shorten(key), "a key is a path: it has no empty part, and no slash at either end")
		}
		if len(segment) > dc.MaxNameBytes {
			return dc.Errorf(dc.NameTooLong, op, shorten(key), "a part of %d bytes between slashes exceeds the limit of %d (MaxNameBytes)", len(segment), dc.MaxNameBytes)
		}
	}
	return nil
}

// shorten keeps error texts readable.
func shorten(key []byte) string {
	const most = 80
	if len(key) > most {
		return string(key[:most]) + "..."
	}
	return string(key)
}

// CheckValue tells whether a value is over the limit.
func CheckValue(op string, key []byte, size uint64) error {
	if size > dc.MaxValueBytes {
		return dc.Errorf(dc.TooLarge, op, shorten(key), "a value of %d bytes exceeds the limit of 1 MiB of a row (MaxValueBytes); keep it in /dc/data", size)
	}
	return nil
}
