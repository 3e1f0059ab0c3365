package command

import (
	"bytes"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"pgregory.net/rapid"
)

// Replicas of earlier versions store what package proto makes, and must come to the same state. This also fails if only one of the generators was run.
func TestGeneratedEncodersAgreeWithProto(t *testing.T) {
	for _, file := range []protoreflect.FileDescriptor{File_data_proto, File_kv_table_proto, File_lock_proto} {
		for i := range file.Messages().Len() {
			kind, _ := protoregistry.GlobalTypes.FindMessageByName(file.Messages().Get(i).FullName())
			rapid.Check(t, func(t *rapid.T) {
				m, again := kind.New(), kind.New().Interface()
				fill(t, m, 3)
				want, err := proto.MarshalOptions{Deterministic: true}.Marshal(m.Interface())
				if got := Append([]byte("."), m.Interface().(Message)); err != nil || !bytes.Equal(got[1:], want) {
					t.Fatalf("%s: got %x, want %x, %v", kind.Descriptor().Name(), got[1:], want, err)
				}
				if err := again.(Message).UnmarshalVT(want); err != nil || !proto.Equal(again, m.Interface()) {
					t.Fatalf("%s: got %v, want %v, %v", kind.Descriptor().Name(), again, m, err)
				}
			})
		}
	}
}

// This also fails if the decoder was not generated anew.
func TestTopicCommandsAreViewedAsProtoDecodesThem(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want, got := &TopicCommand{}, &TopicCommand{}
		fill(t, want.ProtoReflect(), 4)
		b, _ := proto.Marshal(want)
		if err := got.UnmarshalVTUnsafe(b); err != nil || !proto.Equal(got, want) {
			t.Fatalf("got %v, want %v, %v", got, want, err)
		}
	})
}

func TestAFieldOfTheWrongWireTypeIsUnknown(t *testing.T) {
	put, got := &KVPut{Key: []byte("a")}, &KVPuts{}
	put.ProtoReflect().SetUnknown([]byte{0x0d, 1, 2, 3, 4}) // the table, as four bytes
	want := &KVPuts{Table: 1, Puts: []*KVPut{{}, put}}
	if err := Unmarshal(Append(nil, want), got); err != nil || !proto.Equal(got, want) {
		t.Errorf("got %v, want %v, %v", got, want, err)
	}
}

func fill(t *rapid.T, m protoreflect.Message, depth int) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		switch f := fields.Get(i); {
		case depth == 0 || rapid.Bool().Draw(t, "absent"):
		case f.IsList():
			list := m.Mutable(f).List()
			list.Append(anyValue(t, f, list.NewElement(), depth))
			list.Append(anyValue(t, f, list.NewElement(), depth))
		default:
			m.Set(f, anyValue(t, f, m.NewField(f), depth))
		}
	}
}

func anyValue(t *rapid.T, f protoreflect.FieldDescriptor, zero protoreflect.Value, depth int) protoreflect.Value {
	n := rapid.SampledFrom([]int64{0, 1, -1, 300}).Draw(t, string(f.Name()))
	text := "text"[:n&3]
	switch v := zero.Interface().(type) {
	case protoreflect.Message:
		fill(t, v, depth-1)
		return zero
	case protoreflect.EnumNumber:
		return protoreflect.ValueOf(protoreflect.EnumNumber(n))
	case bool:
		return protoreflect.ValueOf(n != 0)
	case int32:
		return protoreflect.ValueOf(int32(n))
	case uint32:
		return protoreflect.ValueOf(uint32(n))
	case uint64:
		return protoreflect.ValueOf(uint64(n))
	case int64:
		return protoreflect.ValueOf(n)
	case string:
		return protoreflect.ValueOf(text)
	case []byte:
		return protoreflect.ValueOf([]byte(text))
	}
	t.Fatalf("field %s is of a kind that this test does not know", f.FullName())
	return zero
}
