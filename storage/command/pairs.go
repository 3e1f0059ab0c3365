package command

import "google.golang.org/protobuf/encoding/protowire"

// A Pair is a key and a value of KVLoad.Pairs. As messages, the rows of a load would cost each replica three allocations each.
type Pair struct{ Key, Value []byte }

// AppendPair appends a key and its value, each after its length as a varint.
func AppendPair(pairs []byte, key string, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendString(pairs, key), value)
}

// TakePair reads what AppendPair appended, as parts of pairs, and gives what follows it.
func TakePair(pairs []byte) (p Pair, rest []byte, ok bool) {
	key, n := protowire.ConsumeBytes(pairs)
	if n < 0 {
		return p, pairs, false
	}
	value, m := protowire.ConsumeBytes(pairs[n:])
	if m < 0 {
		return p, pairs, false
	}
	return Pair{key[:len(key):len(key)], value[:len(value):len(value)]}, pairs[n+m:], true
}

// CountPairs tells how many there are; false if the last is cut short.
func CountPairs(pairs []byte) (n int, ok bool) {
	for ok = true; ok && len(pairs) > 0; n++ {
		_, pairs, ok = TakePair(pairs)
	}
	return n, ok
}
