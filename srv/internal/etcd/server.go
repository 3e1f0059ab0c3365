package etcd

import (
	"context"
	"crypto/x509"
	"hash/fnv"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/internal/admit"
	"missingos/storage/command"
)

// NextProtos are the application protocols for TLS. Clients of gRPC offer only h2, and all others get HTTP/1.1.
var NextProtos = []string{"http/1.1", "h2"}

// Config is what a [Server] needs of its node.
type Config struct {
	Node    dc.NodeID
	Cluster string
	Log     *slog.Logger
	Keys    *client.KeySpace
	Formats dc.Formats

	// Login returns the caller with that certificate, or for nil the anonymous one. A refusal is dc.Denied.
	Login func(context.Context, *x509.Certificate) (Caller, error)
	// Members returns the nodes that listen and are not known to be down.
	Members func(context.Context) ([]Member, error)
	// Leader returns the node that has last answered for /dc/lock.
	Leader func() dc.NodeID
}

// A Caller returns the present rights of whoever is at the other end of a connection. It fails once those have ended.
type Caller func(context.Context) (dc.Principal, error)

// A Member is a node that listens.
type Member struct {
	Node    dc.NodeID
	Name    string
	Address string // HOST:PORT
}

// A Server is one node's endpoint.
type Server struct {
	cfg       Config
	clusterID uint64
	methods   methods

	calls, memory, responses *admit.Pool

	listeners atomic.Int32   // the calls of Serve that have not been told to end
	cleanups  sync.WaitGroup // see cleanUp
}

// New makes a server, which costs nothing until it serves.
func New(cfg Config) *Server {
	id := fnv.New64a()
	id.Write([]byte(cfg.Cluster))
	s := &Server{
		cfg: cfg, clusterID: id.Sum64(), methods: methods{},
		calls: admit.NewPool(dc.MaxEtcdCalls), memory: admit.NewPool(dc.MaxEtcdRequestMemory),
		responses: admit.NewPool(dc.MaxEtcdResponseMemory),
	}
	etcdserverpb.RegisterKVServer(s.methods, kvService{Server: s})
	etcdserverpb.RegisterClusterServer(s.methods, clusterService{Server: s})
	etcdserverpb.RegisterMaintenanceServer(s.methods, maintenanceService{Server: s})
	etcdserverpb.RegisterAuthServer(s.methods, authService{Server: s})
	s.registerStreams(s.methods)
	grpc_health_v1.RegisterHealthServer(s.methods, health.NewServer())
	delete(s.methods, grpc_health_v1.Health_Watch_FullMethodName) // it needs no login, and would keep its request
	return s
}

// Serve handles the connections of l until ctx ends. It closes l and them, and waits for their calls.
func (s *Server) Serve(ctx context.Context, l net.Listener) {
	defer s.cleanups.Wait()
	var running sync.WaitGroup
	defer running.Wait()
	s.listeners.Add(1)
	context.AfterFunc(ctx, func() { s.listeners.Add(-1) })
	rpc, web := s.newGRPCServer(), s.newHTTPServer(ctx)
	web.ConnState = func(_ net.Conn, state http.ConnState) {
		switch state {
		case http.StateNew:
			running.Add(1)
		case http.StateClosed:
			running.Done()
		}
	}
	forRPC, forWeb := newHandoff(l.Addr()), newHandoff(l.Addr())
	running.Go(func() { _ = rpc.Serve(forRPC) }) // both fail only by being stopped
	running.Go(func() { _ = web.Serve(forWeb) })
	admit.Connections(ctx, l, dc.MaxEtcdConnections, func(ctx context.Context, nc net.Conn) {
		s.serveConn(ctx, nc, forRPC, forWeb)
	})
	rpc.Stop()
	_ = web.Close() // its connections are closed already
}

// as adds the present principal of the caller to the context of a call. The error is for the client.
func (s *Server) as(ctx context.Context) (context.Context, error) {
	who, err := connOf(ctx).caller(ctx)
	if err != nil {
		return ctx, toStatus(err)
	}
	return dc.WithPrincipal(ctx, who), nil
}

// header has a constant term. Clients use terms to notice a member with old data, and no member answers from such.
func (s *Server) header(revision int64) *etcdserverpb.ResponseHeader {
	return &etcdserverpb.ResponseHeader{
		ClusterId: s.clusterID, MemberId: uint64(s.cfg.Node), Revision: revision, RaftTerm: 1,
	}
}

// keyValue returns nil for nil.
func keyValue(kv *command.KeyValue) *mvccpb.KeyValue {
	if kv == nil {
		return nil
	}
	return &mvccpb.KeyValue{
		Key: kv.Key, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version,
		Value: kv.Value, Lease: kv.Lease,
	}
}
