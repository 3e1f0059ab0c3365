package rpc

import (
	"google.golang.org/protobuf/proto"

	"missingos/storage/command"
)

// Messages that have generated encoders, as those of Raft do, go by them on a wire. The bytes are the same.

func sizeOf(m proto.Message) int {
	if g, ok := m.(command.Message); ok {
		return g.SizeVT()
	}
	return proto.Size(m)
}

// encode appends m, which has not changed since sizeOf gave size.
func encode(b []byte, m proto.Message, size int) ([]byte, error) {
	if g, ok := m.(command.Message); ok {
		return command.AppendSized(b, g, size), nil
	}
	return proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(b, m)
}

// decode reads b into m, which must be new.
func decode(b []byte, m proto.Message) error {
	if g, ok := m.(command.Message); ok {
		return command.Unmarshal(b, g)
	}
	return proto.Unmarshal(b, m)
}
