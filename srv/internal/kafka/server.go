package kafka

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/semaphore"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/internal/admit"
)

// Config is what a [Server] needs of its node.
type Config struct {
	Node    dc.NodeID
	Cluster string
	Log     *slog.Logger
	Now     func() time.Time // the cluster's time
	Formats dc.Formats
	Client  *client.Client
	Topics  *client.Topics
	// Authorize judges a path below /dc by the policy.
	Authorize func(p dc.Principal, verb dc.Verb, path string) error
	// Describe finds a topic by its id; *client.Meta has it.
	Describe func(ctx context.Context, kind string, id uint64) (name string, _ dc.Perm, home dc.GroupID, _ error)

	// Login returns the caller with that password, and Anonymous the one who has given none. Both fail with dc.Denied.
	Login     func(ctx context.Context, user, password string) (Caller, error)
	Anonymous func(ctx context.Context) (Caller, error)
	// Brokers returns the nodes that listen and are not known to be down.
	Brokers func(ctx context.Context) ([]Broker, error)
}

// A Caller returns the present rights of whoever is at the other end of a connection. It fails once those have ended.
type Caller func(context.Context) (dc.Principal, error)

// A Broker is where a node listens.
type Broker struct {
	Node dc.NodeID
	Host string
	Port int
}

// A Server is one node's broker.
type Server struct {
	cfg  Config
	apis map[kmsg.Key]api

	requestPool, fetchPool *admit.Pool
	decompressionMemory    *semaphore.Weighted
}

// New makes a server, which costs nothing until it serves.
func New(cfg Config) *Server {
	return &Server{
		cfg: cfg, apis: apis(),
		requestPool: admit.NewPool(dc.MaxKafkaRequestMemory), fetchPool: admit.NewPool(dc.MaxKafkaFetchMemory),
		decompressionMemory: semaphore.NewWeighted(dc.MaxKafkaDecompressionMemory),
	}
}

// finalized tells whether the format of 0.14 may be used.
func (s *Server) finalized() bool { return s.cfg.Formats.Check(dc.Format014) == nil }

// Serve handles the connections of l until ctx ends. It closes l and them before it returns.
func (s *Server) Serve(ctx context.Context, l net.Listener) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	coordinators := newCoordinators(ctx.Done(), &running)
	running.Go(func() { s.expireGroups(ctx, coordinators) })
	admit.Connections(ctx, l, dc.MaxKafkaConnections, func(ctx context.Context, nc net.Conn) {
		s.serveConn(ctx, nc, coordinators)
	})
}
