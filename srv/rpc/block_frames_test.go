package rpc

import (
	"bytes"
	"slices"
	"testing"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dcpb"
)

func TestAFrameOfABlockIsSentWithoutACopy(t *testing.T) {
	data := bytes.Repeat([]byte("frame"), 1000)
	encoded, err := encoding.GetCodecV2("proto").Marshal(&dcpb.BlockPutRequest{Data: data})
	if err != nil || &encoded[len(encoded)-1].ReadOnlyData()[0] != &data[0] {
		t.Fatalf("the data was copied, or: %v", err)
	}
	if got, only := frameData(encoded); !only || !bytes.Equal(got, data) {
		t.Errorf("the shortcut gives %d bytes, %v", len(got), only)
	}
}

// The codec agrees with protobuf's own, wherever the transport cuts a message.
func FuzzFrameCodec(f *testing.F) {
	data := bytes.Repeat([]byte("frame"), 40)
	for _, q := range []*dcpb.BlockPutRequest{{Data: data}, {Data: data, Ino: 7}, {Data: data, Next: 2}, {Sums: data}} {
		encoded, _ := proto.Marshal(q)
		for _, seed := range [][]byte{encoded, encoded[:2], encoded[:50], slices.Concat(encoded, encoded), nil} {
			f.Add(seed, uint8(0))
			f.Add(seed, uint8(255))
		}
	}
	codec := encoding.GetCodecV2("proto")
	f.Fuzz(func(t *testing.T, encoded []byte, cut uint8) {
		var parts mem.BufferSlice
		received := bytes.Clone(encoded)
		for part := range slices.Chunk(received, int(cut)+1) {
			parts = append(parts, mem.SliceBuffer(part))
		}
		got, want := &dcpb.BlockPutRequest{Size: 1}, &dcpb.BlockPutRequest{}
		err, wantErr := codec.Unmarshal(parts, got), proto.Unmarshal(encoded, want)
		clear(received) // gRPC uses its buffers again
		if (err == nil) != (wantErr == nil) || err == nil && !proto.Equal(got, want) {
			t.Fatalf("got %v, %v; want %v, %v", got, err, want, wantErr)
		}
		if err != nil {
			return
		}
		again, err := codec.Marshal(want)
		if err != nil || proto.Unmarshal(again.Materialize(), got) != nil || !proto.Equal(got, want) {
			t.Errorf("encoded again it is %v, %v; want %v", got, err, want)
		}
	})
}
