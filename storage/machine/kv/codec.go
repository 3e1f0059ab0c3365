package kv

import (
	"bytes"

	"google.golang.org/protobuf/encoding/protowire"

	"missingos/storage"
	"missingos/storage/command"
)

func loadTable(r storage.Reader, table uint64) *command.KVTable {
	t := &command.KVTable{}
	loadRecord(r, table, t)
	return t
}

func loadState(r storage.Reader) *command.KVState {
	st := &command.KVState{}
	load(r, stateKey, st)
	return st
}

func load(r storage.Reader, key []byte, m command.Message) bool {
	value, ok := r.Get(key)
	if ok {
		decode(value, m)
	}
	return ok
}

func decode(value []byte, m command.Message) {
	if err := command.Unmarshal(value, m); err != nil {
		panic("kv: record does not decode: " + err.Error())
	}
}

func encode(m command.Message) []byte { return command.Append(nil, m) }

// decodeRow reads what encode makes of a row. Its value is a part of b, where the generated decoder would copy it.
func decodeRow(b []byte) *command.KVRow {
	var value, edits []byte
	var numbers [15]uint64 // by field
	for len(b) > 0 {
		field, n := protowire.Number(b[0]>>3), 0
		if field == 1 {
			value, n = protowire.ConsumeBytes(b[1:])
		} else if field == movedToField {
			_, n = protowire.ConsumeBytes(b[1:])
		} else if field == editsField {
			b = b[1:]
			edits, n = protowire.ConsumeBytes(b[1:])
		} else if int(field) < len(numbers) {
			numbers[field], n = protowire.ConsumeVarint(b[1:])
		}
		if n <= 0 {
			panic("kv: a row does not decode")
		}
		b = b[1+n:]
	}
	return &command.KVRow{
		Value: value[:len(value):len(value)], Revision: numbers[2], Created: numbers[3], MtimeMs: int64(numbers[4]), Mode: uint32(numbers[5]), Uid: uint32(numbers[6]), Gid: uint32(numbers[7]),
		Dir: numbers[8] != 0, Size: numbers[9], ExpiresMs: int64(numbers[10]),
		Made: numbers[11] != 0, Emptied: numbers[12] != 0, Temporary: numbers[13] != 0, Reserving: numbers[14] != 0,
		Edits: bytes.Clone(edits),
	}
}

// appendValue appends the first field of a row, and encodeNumbers gives all the others.
func appendValue(b, value []byte) []byte {
	if len(value) == 0 {
		return b
	}
	return protowire.AppendBytes(protowire.AppendTag(b, 1, protowire.BytesType), value)
}

func encodeNumbers(r *command.KVRow) []byte { return encode(r)[len(appendValue(nil, r.Value)):] }
