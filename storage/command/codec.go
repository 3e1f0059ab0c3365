package command

import (
	"slices"

	"google.golang.org/protobuf/proto"
)

// A Message is one of data.proto, kv_table.proto, lock.proto or the transport's raft.proto. These have generated encoders (buf.gen.yaml here) that give the same bytes as package proto does, in
// a third of its time; they do not check that strings are UTF-8.
type Message interface {
	proto.Message
	SizeVT() int
	MarshalToSizedBufferVT([]byte) (int, error)
	UnmarshalVT([]byte) error
}

// Append appends the encoding of m.
func Append(b []byte, m Message) []byte { return AppendSized(b, m, m.SizeVT()) }

// AppendSized is Append for those who have asked m for its size.
func AppendSized(b []byte, m Message, size int) []byte {
	b = slices.Grow(b, size)[:len(b)+size]
	if _, err := m.MarshalToSizedBufferVT(b); err != nil {
		panic("command: " + err.Error()) // only a message without a generated encoder, inside one with, can fail
	}
	return b
}

// Unmarshal decodes b into m, which must be new. The generated decoder refuses a field of the wrong wire type, which package proto keeps as an unknown
// one; so a leader may have logged it, and replicas of earlier versions apply it.
func Unmarshal(b []byte, m Message) error {
	if m.UnmarshalVT(b) == nil {
		return nil
	}
	return proto.Unmarshal(b, m)
}

// ViewTopicCommand is Unmarshal for a command of a topic group, whose bytes and strings are then parts of b. That must never change.
func ViewTopicCommand(b []byte) (*TopicCommand, error) {
	c := &TopicCommand{}
	if c.UnmarshalVTUnsafe(b) == nil {
		return c, nil
	}
	return c, proto.Unmarshal(b, c)
}
