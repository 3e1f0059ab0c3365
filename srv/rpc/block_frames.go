package rpc

import (
	"bytes"
	"encoding/binary"

	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dcpb"
)

// frameDataField is the number of BlockPutRequest.data.
const frameDataField = 5

func init() { encoding.RegisterCodecV2(frameCodec{encoding.GetCodecV2(grpcproto.Name)}) }

// frameCodec is gRPC's protobuf codec with a shortcut for the messages of a block that have only data. Those are copied
// once instead of three times, and their encoding is the same. A sender must never change data that it has sent,
// because gRPC reads it after Send has returned.
type frameCodec struct{ encoding.CodecV2 }

func (c frameCodec) Marshal(message any) (mem.BufferSlice, error) {
	if q, ok := message.(*dcpb.BlockPutRequest); ok && len(q.GetData()) > 0 {
		head := protowire.AppendTag(nil, frameDataField, protowire.BytesType)
		head = protowire.AppendVarint(head, uint64(len(q.Data)))
		if proto.Size(q) == len(head)+len(q.Data) {
			return mem.BufferSlice{mem.SliceBuffer(head), mem.SliceBuffer(q.Data)}, nil
		}
	}
	return c.CodecV2.Marshal(message)
}

func (c frameCodec) Unmarshal(encoded mem.BufferSlice, message any) error {
	if q, ok := message.(*dcpb.BlockPutRequest); ok {
		if data, only := frameData(encoded); only {
			q.Reset()
			q.Data = data
			return nil
		}
	}
	return c.CodecV2.Unmarshal(encoded, message)
}

// frameData returns a copy of the data of an encoded BlockPutRequest, if that is its only field.
func frameData(encoded mem.BufferSlice) (data []byte, only bool) {
	head := make([]byte, 1+binary.MaxVarintLen32)
	head = head[:encoded.CopyTo(head)]
	field, kind, tagBytes := protowire.ConsumeTag(head)
	if field != frameDataField || kind != protowire.BytesType {
		return nil, false
	}
	length, lengthBytes := protowire.ConsumeVarint(head[tagBytes:])
	start := tagBytes + lengthBytes
	if lengthBytes < 0 || length != uint64(encoded.Len()-start) {
		return nil, false
	}
	parts := make([][]byte, len(encoded))
	for i, part := range encoded {
		parts[i] = part.ReadOnlyData()
	}
	return bytes.Join(parts, nil)[start:], true // Join does not clear the memory first, as Materialize would
}
