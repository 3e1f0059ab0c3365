package etcd

import (
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
)

// responseCopies is how many times a response is in memory: decoded, and encoded.
const responseCopies = 2

// respond sends a response. A large one holds memory until the client has read it, so that clients which ask without
// reading cannot fill the node. It does not wait for that memory, since it would take as much meanwhile.
func (s *Server) respond(t transport, uid uint32, response proto.Message) error {
	size := int64(proto.Size(response))
	if size <= streamWindowBytes {
		return t.SendMsg(response)
	}
	memory, weight := s.responses.ShareOf(uid), min(responseCopies*size, dc.MaxEtcdResponseMemory/2)
	if !memory.TryAcquire(weight) {
		return rpctypes.ErrGRPCTimeout // and no refusal, because a change has been made by now
	}
	defer memory.Release(weight)
	return t.sendAndWait(response)
}

func (t *jsonTransport) sendAndWait(m proto.Message) error { return t.SendMsg(m) }

// sendAndWait exists because SendMsg returns once a message is queued. grpc-go frees its buffer when it is written.
func (t *grpcTransport) sendAndWait(m proto.Message) error {
	data, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	written := make(freeSignal)
	defer time.AfterFunc(dc.EtcdTransferTimeout, t.conn.end).Stop()
	if err := t.SendMsg(mem.NewBuffer(&data, written)); err != nil {
		return err
	}
	select {
	case <-written:
		return nil
	case <-t.Context().Done():
		return toStatus(t.Context().Err())
	}
}

// A freeSignal is the pool of one buffer. It is closed when that is freed.
type freeSignal chan struct{}

func (freeSignal) Get(n int) *[]byte { return new(make([]byte, n)) }
func (f freeSignal) Put(*[]byte)     { close(f) }

// bufferCodec also sends messages that are encoded already.
type bufferCodec struct{ encoding.CodecV2 }

func (c bufferCodec) Marshal(m any) (mem.BufferSlice, error) {
	if b, ok := m.(mem.Buffer); ok {
		return mem.BufferSlice{b}, nil
	}
	return c.CodecV2.Marshal(m)
}
