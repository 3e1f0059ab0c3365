package kv

import (
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"missingos/storage"
	"missingos/storage/command"
)

func loadTable(r storage.Reader, table uint64) *command.KVTable {
	t := &command.KVTable{}
	load(r, tableKey(table), t)
	return t
}

func loadState(r storage.Reader) *command.KVState {
	st := &command.KVState{}
	load(r, stateKey, st)
	return st
}

func load(r storage.Reader, key []byte, m proto.Message) bool {
	value, ok := r.Get(key)
	if ok {
		decode(value, m)
	}
	return ok
}

func decode(value []byte, m proto.Message) {
	if err := proto.Unmarshal(value, m); err != nil {
		panic("kv: record does not decode: " + err.Error())
	}
}

func encode(m proto.Message) []byte {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		panic("kv: record does not encode: " + err.Error())
	}
	return b
}

func decodeRow(value []byte) *command.KVRow {
	r := &command.KVRow{}
	decode(value, r)
	return r
}

// appendRow appends what encode makes of a row, in a third of the time: each replica does this for every row of a load.
func appendRow(b []byte, r *command.KVRow) []byte {
	if len(r.Value) > 0 {
		b = protowire.AppendBytes(protowire.AppendTag(b, 1, protowire.BytesType), r.Value)
	}
	numbers := [...]uint64{r.Revision, r.Created, uint64(r.MtimeMs), uint64(r.Mode), uint64(r.Uid), uint64(r.Gid), protowire.EncodeBool(r.Dir), r.Size, uint64(r.ExpiresMs)}
	for i, n := range numbers {
		if n != 0 {
			b = protowire.AppendVarint(protowire.AppendTag(b, protowire.Number(i+2), protowire.VarintType), n)
		}
	}
	return b
}
