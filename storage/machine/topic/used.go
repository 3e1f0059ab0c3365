package topic

import (
	"maps"
	"slices"

	"missingos/storage"
	"missingos/storage/tuple"
)

// Used lists the topics that have settings, consumer groups or messages in this group, in order. Some may have been
// dropped: see [State].
func Used(rd storage.Reader) []uint64 {
	used := map[uint64]bool{}
	for _, row := range []byte{rowTopic, rowPartition} {
		span := under(key(row))
		span.KeysOnly = true
		for k := range rd.Scan(span) {
			topic, _ := splitKey(k)
			used[topic] = true
		}
	}
	return slices.Sorted(maps.Keys(used))
}

// Partitions reads those partitions of a topic that have been used in this group, by number.
func Partitions(rd storage.Reader, topic uint64) map[uint32]*Partition {
	all := map[uint32]*Partition{}
	for k, v := range rd.Scan(under(key(rowPartition, topic))) {
		_, rest := splitKey(k)
		number, _, _ := tuple.TakeUint(rest)
		p := &Partition{}
		append(p.fields(), p.timestampFields()...).take(v)
		all[uint32(number)] = p
	}
	return all
}
