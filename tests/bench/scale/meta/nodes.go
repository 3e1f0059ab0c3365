package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/rpc"
)

const (
	// metaReplicas share the streams of the map, so one node in so many follows it from the leader.
	metaReplicas = 5
	// Each node fails once in failEvery, stays away for awayFor, and comes back at a new address.
	failEvery = 2000 * time.Second
	awayFor   = deadAfter + time.Second
	// warmUp lets the controller place the first groups and the multiplexed connections open.
	warmUp = 3 * time.Second
)

// A cluster is all hollow nodes. They do at once whatever the map wants of their replicas.
type cluster struct {
	ctx   context.Context // ends with the first error
	fail  context.CancelCauseFunc
	loops sync.WaitGroup
	conns []*connection
	nodes []*node

	heartbeats, failures, mapMessages atomic.Int64

	mu      sync.Mutex
	version uint64 // of the map
	groups  map[uint64]*group
}

type group struct {
	nodes        []uint64
	leader, term uint64
}

type node struct {
	id     dc.NodeID
	conn   *connection
	meta   *client.Meta
	header *dcpb.Header
	failed atomic.Bool
	groups []uint64 // guarded by the cluster's mu
}

type call[In, Out any] func(context.Context, In) (Out, error)

// remote gives a method of a gRPC client the deadline that a node's call has.
func remote[In, Out any](method func(context.Context, In, ...grpc.CallOption) (Out, error)) call[In, Out] {
	return func(ctx context.Context, in In) (Out, error) {
		ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		defer cancel()
		return method(ctx, in)
	}
}

// A connection leads to the leader, and is the directory of the clients that use it.
type connection struct {
	grpc.ClientConnInterface
	close func()

	// The frequent calls bypass the client's routing and retries, to keep the nodes cheap.
	heartbeat   call[*dcpb.MetaHeartbeatRequest, *dcpb.MetaHeartbeatReply]
	nodeChanges call[*dcpb.MetaNodeChangesRequest, *dcpb.MetaNodeChangesReply]
}

func (c *connection) Conn(dc.NodeID) (grpc.ClientConnInterface, error) { return c, nil }
func (c *connection) Group(string) (dc.GroupID, error)                 { return dc.MetaGroup, nil }
func (c *connection) Replicas(dc.GroupID) []dc.NodeID                  { return []dc.NodeID{1} }

func connect(address string, id *pki.Identity) (*connection, error) {
	dial := func(ctx context.Context) (net.Conn, error) { return new(net.Dialer).DialContext(ctx, "tcp", address) }
	cc, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(credentials.NewTLS(id.Client(1))),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return dial(ctx) }),
		grpc.WithInitialWindowSize(streamWindow), grpc.WithInitialConnWindowSize(connWindow),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64*dc.MiB)))
	if err != nil {
		return nil, err
	}
	mux := rpc.NewMux(cc, rpc.MuxConfig{Dial: dial, TLS: id.Client(1)})
	leader := dcpb.NewMetaClient(mux)
	closeBoth := func() { _ = cc.Close(); mux.Close() }
	return &connection{mux, closeBoth, remote(leader.Heartbeat), remote(leader.NodeChanges)}, nil
}

// startCluster returns when all nodes run. The caller must close the cluster.
func startCluster(ctx context.Context, cfg config, dial func() (*connection, error)) (_ *cluster, err error) {
	c := &cluster{groups: map[uint64]*group{}}
	c.ctx, c.fail = context.WithCancelCause(ctx)
	defer func() {
		if err != nil {
			c.close()
		}
	}()
	for i := range cfg.Nodes {
		if i < cfg.Conns {
			conn, err := dial()
			if err != nil {
				return nil, err
			}
			c.conns = append(c.conns, conn)
		}
		n := &node{id: dc.NodeID(i + 1), conn: c.conns[i%len(c.conns)]}
		n.meta = client.NewMeta(client.New(client.Config{Node: n.id, Nodes: n.conn, Directory: n.conn}))
		n.header = &dcpb.Header{Group: uint64(dc.MetaGroup), Principal: rpc.PrincipalHeader(dc.System(n.id))}
		c.nodes = append(c.nodes, n)
		if i < cfg.Conns { // one handshake at a time, so that none times out
			if _, err := n.meta.Heartbeat(ctx, &dcpb.MetaHeartbeatRequest{}); err != nil {
				return nil, err
			}
		}
	}
	mapped := make(chan struct{})
	first := sync.OnceFunc(func() { close(mapped) })
	c.loops.Go(func() { c.watch(c.ctx, c.nodes[0], 0, func(m *dcpb.MetaMap) { c.place(m); first() }) })
	select {
	case <-mapped:
	case <-c.ctx.Done():
	}
	for _, n := range c.nodes {
		c.loops.Go(func() { c.live(n) })
	}
	sleep(c.ctx, warmUp)
	for _, n := range c.nodes[:min(cfg.Nodes/nodesPerGroup, file.MaxGroups)] {
		c.loops.Go(func() { c.leadData(n) })
	}
	sleep(c.ctx, warmUp)
	return c, context.Cause(c.ctx)
}

func (c *cluster) close() {
	c.fail(nil)
	c.loops.Wait()
	for _, conn := range c.conns {
		conn.close()
	}
}

func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// churn fails nodes at random for a while.
func (c *cluster) churn(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	for {
		c.nodes[1+rand.N(len(c.nodes)-1)].failed.Store(true)
		c.failures.Add(1)
		if !sleep(ctx, failEvery/time.Duration(len(c.nodes))) {
			return
		}
	}
}

// live runs a node, and starts it again after each failure.
func (c *cluster) live(n *node) {
	sleep(c.ctx, rand.N(time.Second))
	for start := 1; ; start++ {
		c.runUntilFailure(n)
		if !sleep(c.ctx, awayFor) {
			return
		}
		n.failed.Store(false)
		if err := n.meta.Register(c.ctx, fmt.Sprintf("%s.invalid:%d", n.id, start), version, nil); err != nil {
			c.fail(err)
		}
	}
}

func (c *cluster) runUntilFailure(n *node) {
	ctx, stop := context.WithCancel(c.ctx)
	defer stop()
	if (int(n.id)+int(n.id)/len(c.conns))%metaReplicas == 0 { // spread over all connections
		c.mu.Lock()
		known := c.version
		c.mu.Unlock()
		c.loops.Go(func() { c.watch(ctx, n, known, func(*dcpb.MetaMap) { c.mapMessages.Add(1) }) })
	}
	req := &dcpb.MetaHeartbeatRequest{
		Header: n.header, TotalBytes: 8000 * dc.GiB, MemoryBytes: 256 * dc.GiB, Cpus: 64, Load: 1.5,
	}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for used := int64(1000 * dc.GiB); !n.failed.Load() && ctx.Err() == nil; used += 10 * dc.MiB {
		req.Store = &dcpb.MetaStore{UsedBytes: used, FreeBytes: int64(req.TotalBytes) - used, Blocks: used / dc.MiB}
		req.FreeBytes, req.Blocks, req.Replicas = uint64(req.Store.FreeBytes), uint64(req.Store.Blocks), c.replicas(n)
		req.UptimeMs += 1000
		reply, err := n.conn.heartbeat(ctx, req)
		if err != nil {
			c.fail(err)
			return
		}
		c.heartbeats.Add(1)
		req.Cursor = reply.Cursor
		for _, m := range reply.Moves {
			c.handOver(m)
		}
		<-tick.C
	}
}

// watch follows the map from a version until ctx ends.
func (c *cluster) watch(ctx context.Context, n *node, known uint64, take func(*dcpb.MetaMap)) {
	req := &dcpb.MetaWatchRequest{Header: n.header, KnownVersion: known}
	stream, err := dcpb.NewMetaClient(n.conn).Watch(ctx, req)
	for err == nil {
		var reply *dcpb.MetaWatchReply
		if reply, err = stream.Recv(); err == nil {
			take(reply.Map)
		}
	}
	if ctx.Err() == nil {
		c.fail(err)
	}
}

// leadData follows the changes of all nodes, as the leader of a data group does.
func (c *cluster) leadData(n *node) {
	req := &dcpb.MetaNodeChangesRequest{Header: n.header}
	for pause := rand.N(time.Second); sleep(c.ctx, pause); pause = time.Second {
		reply, err := n.conn.nodeChanges(c.ctx, req)
		if err != nil {
			c.fail(err)
		}
		req.Cursor = reply.GetCursor()
	}
}

// place moves replicas to where a change of the map wants them.
func (c *cluster) place(m *dcpb.MetaMap) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.version = m.Version
	for _, rec := range m.Groups {
		if c.groups[rec.Id] == nil {
			c.groups[rec.Id] = &group{}
		}
		g := c.groups[rec.Id]
		for _, id := range g.nodes {
			n := c.nodes[id-1]
			n.groups = slices.DeleteFunc(n.groups, func(other uint64) bool { return other == rec.Id })
		}
		g.nodes = rec.Nodes
		for _, id := range g.nodes {
			c.nodes[id-1].groups = append(c.nodes[id-1].groups, rec.Id)
		}
	}
}

func (c *cluster) handOver(m *dcpb.MetaMove) {
	c.mu.Lock()
	defer c.mu.Unlock()
	g := c.groups[m.Group]
	g.leader, g.term = m.To, g.term+1
}

// replicas describes n's replicas. It takes over the groups that have lost their leader.
func (c *cluster) replicas(n *node) (all []*dcpb.MetaReplicaState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range n.groups {
		g := c.groups[id]
		if !slices.Contains(g.nodes, g.leader) || c.nodes[g.leader-1].failed.Load() {
			g.leader, g.term = uint64(n.id), g.term+1
		}
		state := &dcpb.MetaReplicaState{Group: id, Leader: g.leader, Term: g.term, Commit: 1 << 20, Applied: 1 << 20}
		if g.leader == uint64(n.id) {
			for _, member := range g.nodes {
				state.Members = append(state.Members, &dcpb.MetaMember{Node: member, Voter: true})
			}
		}
		all = append(all, state)
	}
	return all
}
