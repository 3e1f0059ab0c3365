package recovery

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/recovery/recoverypb"
	"missingos/srv/rpc"
)

const (
	// answerTimeout is how long a node may take to connect and prove who it is, before it counts as lost.
	answerTimeout = 5 * time.Second
	// callTimeout bounds a call to a survivor, which may have to apply a long log first.
	callTimeout     = 5 * time.Minute
	maxReplyBytes   = 64 * dc.MiB
	forceChunkBytes = 1 * dc.MiB
)

// A Survivor has the calls of recoverypb.RecoveryServer.
type Survivor interface {
	Survey(ctx context.Context) (*recoverypb.SurveyReply, error)
	Read(ctx context.Context, req *recoverypb.ReadRequest) (*recoverypb.ReadReply, error)
	ShutOut(ctx context.Context, record *recoverypb.Record) error
	Force(ctx context.Context, req *recoverypb.ForceRequest) error
}

// Local is the stopped survivor on which the recovery runs; node.Stopped is one.
type Local interface {
	Survivor
	Identity() *pki.Identity
	Dir() string
	SaveMap(m *dcpb.MetaMap) error
}

// A member is a survivor and what it has said.
type member struct {
	Survivor
	has    func(ctx context.Context, blocks []file.BlockID) ([]bool, error)
	close  func() error
	survey *recoverypb.SurveyReply
}

// A silence says why nothing answered at a node's address.
type silence struct{ error }

// knock finds out whether node n runs at an address. It fails with a silence, or with another error if something
// answers that cannot prove to be that node.
func knock(ctx context.Context, id *pki.Identity, n dc.NodeID, address string) error {
	limited, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	settings, answered := id.Client(n), false
	verify := settings.VerifyConnection
	settings.VerifyConnection = func(cs tls.ConnectionState) error { answered = true; return verify(cs) }
	conn, err := (&tls.Dialer{Config: settings}).DialContext(limited, "tcp", address)
	if err == nil {
		_ = conn.Close() // it has answered, whatever comes of this
		return nil
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		err = errno
	}
	timeout, ok := errors.AsType[net.Error](err)
	switch {
	case ctx.Err() != nil:
		return dc.Wrap(ctx.Err(), "recover", "")
	case ok && timeout.Timeout():
		return silence{errors.New("no answer in " + answerTimeout.String())}
	case answered:
		return err
	}
	return silence{err}
}

// remote is a survivor whose daemon runs.
type remote struct {
	node   dc.NodeID
	header *dcpb.Header
	calls  recoverypb.RecoveryClient
	blocks dcpb.BlockClient
}

// connect sends no greeting, so that the peer does not take this process for a new run of the daemon.
func connect(id *pki.Identity, n dc.NodeID, address string) (*member, error) {
	cc, err := grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(credentials.NewTLS(id.Client(n))), grpc.WithNoProxy(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxReplyBytes)))
	if err != nil {
		return nil, dc.Wrap(err, "connect", n.String())
	}
	r := &remote{
		node: n, header: &dcpb.Header{Principal: rpc.PrincipalHeader(dc.System(id.Node))},
		calls: recoverypb.NewRecoveryClient(cc), blocks: dcpb.NewBlockClient(cc),
	}
	return &member{Survivor: r, has: r.has, close: cc.Close}, nil
}

func call[R any](ctx context.Context, r *remote, f func(context.Context) (R, error)) (R, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	reply, err := f(ctx)
	return reply, dc.Wrap(rpc.FromStatus(err), "node", r.node.String())
}

func (r *remote) Survey(ctx context.Context) (*recoverypb.SurveyReply, error) {
	reply, err := call(ctx, r, func(ctx context.Context) (*recoverypb.SurveyReply, error) {
		return r.calls.Survey(ctx, &recoverypb.SurveyRequest{Header: r.header})
	})
	if errors.Is(err, dc.Unsupported) {
		err = dc.Errorf(dc.Unsupported, "node", r.node.String(),
			"it runs, but its version cannot take part in a recovery: restart it with this version of dcd")
	}
	return reply, err
}

func (r *remote) Read(ctx context.Context, req *recoverypb.ReadRequest) (*recoverypb.ReadReply, error) {
	req.Header = r.header
	return call(ctx, r, func(ctx context.Context) (*recoverypb.ReadReply, error) { return r.calls.Read(ctx, req) })
}

func (r *remote) ShutOut(ctx context.Context, record *recoverypb.Record) error {
	_, err := call(ctx, r, func(ctx context.Context) (*recoverypb.ShutOutReply, error) {
		return r.calls.ShutOut(ctx, &recoverypb.ShutOutRequest{Header: r.header, Record: record})
	})
	return err
}

func (r *remote) Force(ctx context.Context, req *recoverypb.ForceRequest) error {
	changes := req.Changes
	req.Header, req.Changes = r.header, nil
	defer func() { req.Changes = changes }()
	_, err := call(ctx, r, func(ctx context.Context) (*recoverypb.ForceReply, error) {
		stream, err := r.calls.Force(ctx)
		if err != nil {
			return nil, err
		}
		err = stream.Send(req)
		for rest := changes; err == nil && len(rest) > 0; {
			n := 0
			for size := 0; n < len(rest) && size < forceChunkBytes; n++ {
				size += len(rest[n].Key) + len(rest[n].Value)
			}
			err, rest = stream.Send(&recoverypb.ForceRequest{Changes: rest[:n]}), rest[n:]
		}
		if err != nil && !errors.Is(err, io.EOF) { // after io.EOF, the answer has the reason
			return nil, err
		}
		return stream.CloseAndRecv()
	})
	return err
}

func (r *remote) has(ctx context.Context, blocks []file.BlockID) ([]bool, error) {
	req := &dcpb.BlockHaveRequest{Header: r.header}
	for _, id := range blocks {
		req.Blocks = append(req.Blocks, id.Bytes())
	}
	reply, err := call(ctx, r, func(ctx context.Context) (*dcpb.BlockHaveReply, error) {
		return r.blocks.Have(ctx, req)
	})
	found := make([]bool, len(blocks))
	for i := range min(len(blocks), len(reply.GetSizes())) {
		found[i] = reply.Sizes[i] > 0
	}
	return found, err
}
