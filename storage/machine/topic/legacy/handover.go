package legacy

import (
	"bytes"

	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/tuple"
)

func under(prefix []byte) storage.Span {
	return storage.Span{Start: prefix, End: tuple.PrefixEnd(prefix)}
}

// FirstTopic gives a topic that is not handed over yet; nil if there is none.
func FirstTopic(rd storage.Reader) (id uint64, st *command.TopicV1State) {
	for k, v := range rd.Scan(under(key(rowState))) {
		st = &command.TopicV1State{}
		codec.Decode(v, st)
		return last(k), st
	}
	return 0, nil
}

// TakeBatches removes batches from byte at of a log on, until fn, which gets each, returns false. lines are valid during the call.
func TakeBatches(tx storage.Tx, topic, at uint64, fn func(timeMs int64, lines []byte) bool) {
	for k, v := range tx.Scan(storage.Span{Start: key(rowBatch, topic, at), End: tuple.PrefixEnd(key(rowBatch, topic))}) {
		b := decodeBatch(k, v)
		tx.Delete(bytes.Clone(k))
		if !fn(b.timeMs, b.lines) {
			return
		}
	}
}

// TakeGroup removes a consumer group of a topic; nil if there is none.
func TakeGroup(tx storage.Tx, topic uint64) (name string, g *command.TopicV1Group) {
	prefix := key(rowGroup, topic)
	for k, v := range tx.Scan(under(prefix)) {
		g = &command.TopicV1Group{}
		codec.Decode(v, g)
		tx.Delete(bytes.Clone(k))
		return string(k[len(prefix):]), g
	}
	return "", nil
}

// Flights calls fn for the messages in flight of a consumer group, by offset.
func Flights(rd storage.Reader, topic, epoch uint64, fn func(offset uint64, f *command.TopicV1Flight)) {
	for k, v := range rd.Scan(under(key(rowFlight, topic, epoch))) {
		f := &command.TopicV1Flight{}
		codec.Decode(v, f)
		fn(last(k), f)
	}
}

// Forget ends the hand-over of a topic and gives the prefixes of the rows that are left of it.
func Forget(tx storage.Tx, topic uint64) (prefixes [][]byte) {
	tx.Delete(key(rowState, topic))
	for _, row := range []byte{rowBatch, rowOffset, rowGroup, rowFlight, rowReturned, rowSweep} {
		prefixes = append(prefixes, key(row, topic))
	}
	return prefixes
}
