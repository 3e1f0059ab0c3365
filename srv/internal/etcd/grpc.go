package etcd

import (
	"encoding/binary"
	"io"
	"net"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"missingos/srv/dc"
)

const (
	// A stream buffers at most streamWindowBytes until its request has memory.
	streamWindowBytes = 64 * dc.KiB
	connWindowBytes   = 4 * dc.MiB
	// streamWorkers are goroutines that keep their grown stacks from call to call.
	streamWorkers = 128
	// minPingInterval is below etcd's five seconds.
	minPingInterval = time.Second
)

// newGRPCServer has no services of its own, so that every call goes through dispatch.
func (s *Server) newGRPCServer() *grpc.Server {
	return grpc.NewServer(
		grpc.UnknownServiceHandler(s.serveGRPC), grpc.Creds(connCredentials{insecure.NewCredentials()}),
		grpc.ForceServerCodecV2(bufferCodec{encoding.GetCodecV2("proto")}),
		grpc.ConnectionTimeout(dc.EtcdLoginTimeout), grpc.MaxHeaderListSize(dc.MaxEtcdHeaderBytes),
		grpc.MaxConcurrentStreams(dc.MaxEtcdStreams), grpc.NumStreamWorkers(streamWorkers), grpc.WaitForHandlers(true),
		grpc.StaticStreamWindowSize(streamWindowBytes), grpc.StaticConnWindowSize(connWindowBytes),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: dc.EtcdIdleTimeout}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: minPingInterval, PermitWithoutStream: true}),
	)
}

// connCredentials make a connection, whose TLS is set up already, known to its calls.
type connCredentials struct {
	credentials.TransportCredentials
}

func (connCredentials) ServerHandshake(nc net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nc, nc.(*conn), nil
}

// AuthType makes a conn a credentials.AuthInfo.
func (*conn) AuthType() string { return "etcd" }

// A frameReader is the stream of grpc-go's transport. RecvMsg would take the memory for a message before anybody knows
// its size. grpc-go does not promise these methods, so every call, and every test, fails if a release drops them.
type frameReader interface {
	Method() string
	ReadMessageHeader(header []byte) error
	Read(n int) (mem.BufferSlice, error)
}

type grpcTransport struct {
	grpc.ServerStream
	frames frameReader
	conn   *conn
}

func (s *Server) serveGRPC(_ any, stream grpc.ServerStream) error {
	frames, ok := grpc.ServerTransportStreamFromContext(stream.Context()).(frameReader)
	if !ok {
		return status.Error(codes.Internal, "this version of grpc-go does not let requests be read by frames")
	}
	p, _ := peer.FromContext(stream.Context())
	c := p.AuthInfo.(*conn)
	return s.dispatch(c, frames.Method(), &grpcTransport{stream, frames, c})
}

func (t *grpcTransport) receive(m proto.Message, r *reservation) error {
	var header [5]byte // a flag for compression, and the size
	if err := t.frames.ReadMessageHeader(header[:]); err != nil {
		return err
	}
	size := int64(binary.BigEndian.Uint32(header[1:]))
	if header[0] != 0 {
		return status.Error(codes.Unimplemented, "compressed requests are not supported")
	} else if size > dc.MaxEtcdRequestBytes {
		return rpctypes.ErrGRPCRequestTooLarge
	}
	if err := r.grow(t.Context(), size); err != nil {
		return err
	}
	if r.held > 0 {
		defer time.AfterFunc(dc.EtcdTransferTimeout, t.conn.end).Stop()
	}
	frames, err := t.frames.Read(int(size))
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return status.Error(codes.InvalidArgument, "the request is cut off")
	} else if err != nil {
		return err
	}
	defer frames.Free()
	whole := frames.MaterializeToBuffer(mem.DefaultBufferPool())
	defer whole.Free()
	return decodeProto(whole.ReadOnlyData(), m)
}

// decodeProto copies what it keeps of data.
func decodeProto(data []byte, m proto.Message) error {
	messages := 0
	if err := checkFields(data, m.ProtoReflect().Descriptor(), 0, &messages); err != nil {
		return err
	}
	return malformed(proto.Unmarshal(data, m))
}

// checkFields refuses the fields that we do not know, and requests whose decoding would take too much memory.
func checkFields(data []byte, d protoreflect.MessageDescriptor, depth int, messages *int) error {
	if *messages++; *messages > dc.MaxEtcdRequestMessages || depth > maxDepth {
		return rpctypes.ErrGRPCTooManyOps
	}
	for len(data) > 0 {
		number, kind, size := protowire.ConsumeField(data)
		if size < 0 {
			return malformed(protowire.ParseError(size))
		}
		field := d.Fields().ByNumber(number)
		if field == nil || !fits(field, kind) {
			return status.Errorf(codes.Unimplemented, "field %d of %s is not supported", number, d.Name())
		}
		if field.Message() != nil {
			_, _, tag := protowire.ConsumeTag(data)
			inner, _ := protowire.ConsumeBytes(data[tag:])
			if err := checkFields(inner, field.Message(), depth+1, messages); err != nil {
				return err
			}
		}
		data = data[size:]
	}
	return nil
}

// fits tells whether a field can have that type on the wire. All numbers in etcd's requests are varints.
func fits(field protoreflect.FieldDescriptor, kind protowire.Type) bool {
	switch field.Kind() {
	case protoreflect.MessageKind, protoreflect.BytesKind, protoreflect.StringKind:
		return kind == protowire.BytesType
	}
	return kind == protowire.VarintType || kind == protowire.BytesType && field.IsList()
}

// malformed returns nil for nil.
func malformed(err error) error {
	if err == nil {
		return nil
	}
	return status.Errorf(codes.InvalidArgument, "malformed request: %.300s", err)
}
