package topic

import (
	"encoding/binary"

	"google.golang.org/protobuf/proto"

	"missingos/storage"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/tuple"
)

// Rows by first byte; numbers in keys are eight bytes, big endian. Small letters are package legacy's.
const (
	rowTotals     = 'S' // totals
	rowTopic      = 'T' // topic: command.TopicState
	rowDropped    = 'Z' // topic: nothing; its id is never accepted again
	rowDroppedSet = 'Y' // the same from format 0.16 on, as an idset
	rowPartition  = 'P' // topic, partition: Partition
	rowIndex      = 'I' // log, number: Mark
	rowDelayed    = 'D' // topic, number: command.TopicPart
	rowSeen       = 'N' // topic, seenID or seenProducer, name: seen; or topic, seenSequences, ...: producerSet
	rowGroup      = 'G' // topic, name: command.TopicGroup
	rowFlights    = 'F' // topic, consumer group, partition, epoch, page: Flights
	rowOffset     = 'M' // topic, consumer group, partition: command.TopicOffset
	rowEpoch      = 'L' // the epoch of the latest coordinator of Kafka's consumer groups
	rowMember     = 'K' // id: command.KafkaMember
	rowTimer      = 'W' // time, the key of a row: nothing
	rowGarbage    = 'X' // number: command.TopicGarbage
	rowOutbox     = 'O' // group: outbox
	rowParcel     = 'Q' // group, number: command.TopicCommand
	rowInbox      = 'H' // group: the number of the next parcel
	rowReceipt    = 'R' // group, number modulo keptReceipts: command.TopicResult
	rowStaged     = 'U' // index: the id of an operation, and a piece of it
	rowFired      = 'V' // the key of the last timer that fired
)

func key(row byte, numbers ...uint64) []byte {
	k := append(make([]byte, 0, 1+8*len(numbers)), row)
	for _, n := range numbers {
		k = tuple.AppendUint(k, n)
	}
	return k
}

// splitKey gives the first number of a key, and what follows it.
func splitKey(k []byte) (n uint64, rest []byte) {
	n, rest, _ = tuple.TakeUint(k[1:])
	return n, rest
}

func under(prefix []byte) storage.Span {
	return storage.Span{Start: prefix, End: tuple.PrefixEnd(prefix)}
}

// fields are the numbers of a record that is stored as uvarints in this order. Those that a stored one lacks at its end are zero.
type fields []*uint64

func (f fields) append(dst []byte) []byte {
	for _, n := range f {
		dst = binary.AppendUvarint(dst, *n)
	}
	return dst
}

func (f fields) take(b []byte) (rest []byte) {
	for _, field := range f {
		v, n := binary.Uvarint(b)
		if *field = v; n <= 0 {
			n = len(b)
		}
		b = b[n:]
	}
	return b
}

func (f fields) load(rd storage.Reader, k []byte) bool {
	value, ok := rd.Get(k)
	f.take(value)
	return ok
}

func (f fields) store(tx storage.Tx, k []byte) { tx.Set(k, f.append(make([]byte, 0, 4*len(f)))) }

// totals are the counters of the whole shard.
type totals struct{ lastID, firstGarbage, nextGarbage uint64 }

func (t *totals) fields() fields { return fields{&t.lastID, &t.firstGarbage, &t.nextGarbage} }

func loadTotals(rd storage.Reader) (t totals) {
	t.fields().load(rd, key(rowTotals))
	return t
}

func (t *totals) store(tx storage.Tx) { t.fields().store(tx, key(rowTotals)) }

// newID gives a number that nothing else in this shard has.
func newID(tx storage.Tx) uint64 {
	t := loadTotals(tx)
	t.lastID++
	t.store(tx)
	return t.lastID
}

func load(rd storage.Reader, k []byte, m proto.Message) bool {
	value, ok := rd.Get(k)
	codec.Decode(value, m)
	return ok
}
