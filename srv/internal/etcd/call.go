package etcd

import (
	"context"
	"io"
	"math"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/internal/admit"
)

const (
	// A request of at most smallRequestBytes, such as one that keeps a lease alive, never waits for memory.
	smallRequestBytes = dc.KiB
	// A request is in memory up to requestCopies times. A message within it takes at least two bytes on the wire, and
	// about messageBytes once it is decoded.
	requestCopies = 4
	messageBytes  = 256
	// maxDepth allows the deepest transaction that dc.MaxKeyTxnOps does.
	maxDepth = 2*dc.MaxKeyTxnOps + 8
	// stranger is the uid under which the calls that need no login are counted.
	stranger = math.MaxUint32
)

// methods are those of all services, by their full names in gRPC.
type methods map[string]*method

// A method has one of the two handlers.
type method struct {
	service any
	unary   grpc.MethodHandler
	stream  grpc.StreamHandler
	public  bool // it needs no login
	waits   bool // it is unary, and has no time limit
}

// RegisterService makes methods a grpc.ServiceRegistrar.
func (ms methods) RegisterService(d *grpc.ServiceDesc, service any) {
	prefix, public := "/"+d.ServiceName+"/", d.ServiceName == grpc_health_v1.Health_ServiceDesc.ServiceName
	for _, m := range d.Methods {
		ms[prefix+m.MethodName] = &method{service: service, unary: m.Handler, public: public}
	}
	for _, m := range d.Streams {
		ms[prefix+m.StreamName] = &method{service: service, stream: m.Handler, public: public}
	}
}

// A transport carries the messages of one call, in gRPC or in JSON.
type transport interface {
	grpc.ServerStream
	// receive reads the next request, with memory for it in r. After the last one it returns io.EOF.
	receive(m proto.Message, r *reservation) error
	// sendAndWait returns when the response has left this process.
	sendAndWait(m proto.Message) error
}

// A call is the stream that the handler of a method gets.
type call struct {
	transport
	s   *Server
	ctx context.Context
	uid uint32
}

func (c *call) SendMsg(m any) error { return c.s.respond(c.transport, c.uid, m.(proto.Message)) }

func (c *call) Context() context.Context { return c.ctx }

func (c *call) RecvMsg(m any) error {
	r := reservation{memory: c.s.memory.ShareOf(c.uid)}
	defer r.release()
	return c.receive(m.(proto.Message), &r)
}

// dispatch runs a call. It reads no request before it knows the caller. The error is a gRPC status.
func (s *Server) dispatch(c *conn, name string, t transport) (err error) {
	m := s.methods[name]
	if m == nil {
		return status.Errorf(codes.Unimplemented, "method %.200q is not supported", name)
	}
	ctx, uid := context.WithValue(t.Context(), connKey{}, c), uint32(stranger)
	if !m.public {
		if ctx, err = s.as(ctx); err != nil {
			return loginError(ctx, err)
		}
		who, _ := dc.PrincipalOf(ctx)
		uid = who.UID
	}
	calls := s.calls.ShareOf(uid)
	if !calls.TryAcquire(1) {
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	defer calls.Release(1)
	if m.stream != nil {
		return toStatus(m.stream(m.service, &call{t, s, ctx, uid}))
	}

	if !m.waits {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, dc.OpTimeout)
		defer cancel()
	}
	r := reservation{memory: s.memory.ShareOf(uid)}
	defer r.release()
	response, err := m.unary(m.service, ctx, func(request any) error {
		if err := t.receive(request.(proto.Message), &r); err != io.EOF {
			return err
		}
		return status.Error(codes.InvalidArgument, "the call has no request")
	}, nil)
	if err != nil {
		return toStatus(err)
	}
	return s.respond(t, uid, response.(proto.Message))
}

// A reservation is the part of dc.MaxEtcdRequestMemory that one request holds.
type reservation struct {
	memory admit.Share
	held   int64
}

// grow makes the reservation enough for a request of that size. It waits only while it holds nothing, since requests
// that hold some could wait for each other.
func (r *reservation) grow(ctx context.Context, sizeBytes int64) error {
	if sizeBytes <= smallRequestBytes {
		return nil
	}
	more := requestCopies*sizeBytes + messageBytes*min(sizeBytes/2, dc.MaxEtcdRequestMessages) - r.held
	if !r.memory.TryAcquire(more) {
		ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout/2)
		defer cancel()
		if r.held > 0 || r.memory.Acquire(ctx, more) != nil {
			return rpctypes.ErrGRPCRequestTooManyRequests
		}
	}
	r.held += more
	return nil
}

func (r *reservation) release() {
	if r.held > 0 {
		r.memory.Release(r.held)
	}
}
