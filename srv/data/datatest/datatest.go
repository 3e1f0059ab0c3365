// Package datatest runs /dc/data's services in one process for tests: one metadata replica of each group in memory and a real block store
// on each of several nodes, which can be cut off.
//
//	c := datatest.New(t, 3)
//	d := c.Client(2)           // as node 2 sees it
//	c.Cut(3, true)             // node 3 no longer answers
//
// It is not a test of consensus: the metadata leader is node 1 and stays it.
package datatest

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/data"
	"missingos/srv/data/writeback"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage/block"
)

// LockExpiry is how long a session with locks may be silent under [ShortLocks].
const LockExpiry = 2 * time.Second

// lease is how long leases on files last.
const lease = 200 * time.Millisecond

// Group is the id of data/0; the others follow.
const Group dc.GroupID = 4

// groupsVariable names a number of groups, over which every new directory of every test is then spread.
const groupsVariable = "DC_TEST_GROUPS"

// grace is what a mount that reports every file.OpenReport just meets.
const grace = file.OpenReport + time.Second

// A Cluster is the running services.
type Cluster struct {
	t       testing.TB
	Meta    *replica.Memory // data/0
	Groups  []*replica.Memory
	Service *data.Service
	dir     string
	between Between
	line    Line
	nodes   []*node
	ready   atomic.Bool // Groups is set
	room    atomic.Uint32

	mu    sync.Mutex
	cut   map[dc.NodeID]bool
	stall map[dc.NodeID]chan struct{} // closed when the node goes on
	as    map[dc.NodeID]data.Member   // what a test says of nodes
	deaf  map[dc.NodeID]bool
}

type node struct {
	id     dc.NodeID
	local  *rpc.Local
	store  *block.Store
	blocks *data.Blocks
	client *client.Data
	files  *writeback.Cache
	slept  atomic.Int64 // a time.Duration

	connect func() // makes client and files
}

// An Option changes how the services are started.
type Option func(*options)

type options struct {
	checkUnread func(context.Context, dc.Principal, file.Snapshot) error

	grace     time.Duration
	lease     time.Duration
	locks     time.Duration
	between   Between
	line      Line
	compress  bool
	backedUp  bool
	bytes     int64
	only      map[dc.NodeID]int64
	groups    int
	planner   *data.PlannerConfig
	rate      int64 // of the care for blocks; 0: none
	formats   dc.Formats
	format012 dc.Gate
	format013 dc.Gate
	log       *slog.Logger
}

// Grace sets data.Config.Grace, by default a second more than a mount takes between reports.
func Grace(d time.Duration) Option { return func(o *options) { o.grace = d } }

// Formats sets the formats of the service and of every client; by default all are allowed.
func Formats(f dc.Formats) Option { return func(o *options) { o.formats = f } }

// Format012 sets the gate of the service and of every client; by default it is open.
func Format012(g dc.Gate) Option { return func(o *options) { o.format012 = g } }

// Format013 sets that gate of the service; by default it is open.
func Format013(g dc.Gate) Option { return func(o *options) { o.format013 = g } }

// Groups has every new directory spread over n data groups.
func Groups(n int) Option { return func(o *options) { o.groups = n } }

// Planner runs the planner, with the thresholds of cfg; it is on if cfg allows that at the start. The groups of [Groups] are then there to be had, and nothing is spread over them; see [Cluster.SayRoom].
func Planner(cfg data.PlannerConfig) Option { return func(o *options) { o.planner = &cfg } }

// LongLeases has leases last a second, which is enough for the kernel to be promised something. The first change waits as long.
func LongLeases() Option { return Leases(time.Second) }

// Leases makes leases last d. The first change waits as long.
func Leases(d time.Duration) Option { return func(o *options) { o.lease = d } }

// ShortLocks has the leader drop sessions after LockExpiry, for tests that speak to it without a client: that counts on file.LockExpiry.
func ShortLocks() Option { return func(o *options) { o.locks = LockExpiry } }

// A Between stands between a node and those it calls. It may deliver a request late or never, and lose the answer.
type Between func(ctx context.Context, request any, deliver func(context.Context) error) error

// Through has all calls but streams go through b.
func Through(b Between) Option { return func(o *options) { o.between = b } }

// A Line gives what one node has of its connection to another, streams included.
type Line func(from, to dc.NodeID, cc grpc.ClientConnInterface) grpc.ClientConnInterface

// Over has all connections be what l makes of them.
func Over(l Line) Option { return func(o *options) { o.line = l } }

// Compressed lets the stores compress blocks.
func Compressed() Option { return func(o *options) { o.compress = true } }

// BackedUp has files compacted as in a cluster that gets backups.
func BackedUp() Option { return func(o *options) { o.backedUp = true } }

// StoreBytes bounds each block store.
func StoreBytes(n int64) Option { return func(o *options) { o.bytes = n } }

// StoreBytesOf bounds one node's block store.
func StoreBytesOf(node dc.NodeID, n int64) Option {
	return func(o *options) {
		if o.only == nil {
			o.only = map[dc.NodeID]int64{}
		}
		o.only[node] = n
	}
}

// Care has blocks cared for, at a number of bytes a second; less than 0 is no limit. See [Cluster.Say].
func Care(rate int64) Option { return func(o *options) { o.rate = rate } }

// Log sets data.Config.Log.
func Log(log *slog.Logger) Option { return func(o *options) { o.log = log } }

// New starts the services of n nodes; they end with the test.
func New(t testing.TB, n int, opts ...Option) *Cluster {
	t.Helper()
	o := options{grace: grace, lease: lease}
	o.groups, _ = strconv.Atoi(os.Getenv(groupsVariable))
	for _, opt := range opts {
		opt(&o)
	}
	formats := o.formats.With(dc.Format012, o.format012)
	c := &Cluster{
		t: t, cut: map[dc.NodeID]bool{}, stall: map[dc.NodeID]chan struct{}{}, as: map[dc.NodeID]data.Member{},
		deaf: map[dc.NodeID]bool{},
		Service: data.New(data.Config{
			CheckUnread: o.checkUnread, Grace: o.grace, Lease: o.lease, LockExpiry: o.locks,
			Formats: formats, Format013: o.format013, Log: o.log,
		}),
	}
	c.dir, c.between, c.line = t.TempDir(), o.between, o.line
	began := time.Now()
	for i := range n {
		id := dc.NodeID(i + 1)
		most := o.bytes
		if n, ok := o.only[id]; ok {
			most = n
		}
		store, err := block.Open(block.Config{
			Dir: c.Dir(id), Node: id, MaxBytes: most, ReserveBytes: 1, Compress: func() bool { return o.compress },
		})
		if err != nil {
			t.Fatal(err)
		}
		x := &node{id: id, local: rpc.NewLocal(), store: store, blocks: data.NewBlocks(store)}
		x.blocks.Register(x.local)
		c.nodes = append(c.nodes, x)
	}
	for _, x := range c.nodes {
		clock := func() time.Duration { return time.Hour + time.Since(began) + time.Duration(x.slept.Load()) }
		x.connect = func() {
			base := client.New(client.Config{Node: x.id, Nodes: caller{c, x.id}, Directory: c, Formats: formats})
			x.client = client.NewData(base, client.DataConfig{Store: x.store, Nodes: c.Nodes, Clock: clock})
			x.files = writeback.New(x.client, writeback.Config{Node: x.id, Formats: formats, Clock: clock})
		}
		x.connect()
		x.blocks.SetPeers(x.client)
	}
	c.Service.SetDeleter(c.nodes[0].client)
	c.Service.SetCompact(data.CompactConfig{Blocks: c.nodes[0].client, BackedUp: func() bool { return o.backedUp }})
	if o.rate != 0 {
		c.Service.SetCare(data.CareConfig{Stores: c.nodes[0].client, Members: c.members, Rate: o.rate, Every: 20 * time.Millisecond})
	}
	kind := c.Service.Kind()
	c.Service.SetReplicas(leading{c})
	kind.Register(c.nodes[0].local)
	c.Service.SetGroups(c.nodes[0].client)
	if c.SayRoom(max(o.groups, 1)); o.planner != nil {
		o.planner.Fleet = c.nodes[0].client
		c.Service.SetPlanner(*o.planner)
	}
	c.start(kind, o.groups, o.planner == nil, o.lease)
	if o.planner != nil {
		if err := c.Client(1).StartPlanner(context.Background()); err != nil && dc.KindOf(err) != dc.Unsupported {
			t.Fatal(err)
		}
	}
	return c
}

func (c *Cluster) start(kind replica.Kind, groups int, spread bool, lease time.Duration) {
	dcpb.RegisterMetaServer(c.nodes[0].local, meta{c: c})
	for i := range max(groups, 1) {
		c.Groups = append(c.Groups, replica.NewMemory(Group+dc.GroupID(i), kind))
	}
	c.Meta = c.Groups[0]
	c.ready.Store(true)
	c.t.Cleanup(c.close)
	if groups > 1 && spread {
		time.Sleep(lease) // a new leader holds changes back for that long, which may be longer than a call waits
		if err := c.Client(1).Spread(context.Background(), groups, file.SpreadAll); err != nil {
			c.t.Fatal(err)
		}
	}
}

// meta is as much of the meta service as spreading takes.
type meta struct {
	dcpb.UnimplementedMetaServer
	c *Cluster
}

// DataGroups tells of the groups that the cluster began with.
func (m meta) DataGroups(context.Context, *dcpb.MetaGroupsRequest) (*dcpb.MetaGroupsReply, error) {
	out := &dcpb.MetaGroupsReply{Nodes: m.c.room.Load()}
	for _, g := range m.c.Groups {
		out.Groups = append(out.Groups, uint64(g.Group()))
	}
	return out, nil
}

func (c *Cluster) close() {
	for _, x := range c.nodes {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		_ = x.files.Stop(ctx) // the node may be cut off
		cancel()
		x.client.Close() // first, as a node does: it takes leave of the leader
	}
	for _, g := range c.Groups {
		g.Close()
	}
	for _, x := range c.nodes {
		x.client.Close() // a leader that was storing blocks has discarded them in the background
	}
	for _, x := range c.nodes {
		if err := x.store.Close(); err != nil {
			c.t.Errorf("close the store of %s: %v", x.id, err)
		}
	}
}

// Client is node n's client.
func (c *Cluster) Client(n dc.NodeID) *client.Data { return c.nodes[n-1].client }

// Files is node n's client with write-back, as a mount has it.
func (c *Cluster) Files(n dc.NodeID) *writeback.Cache { return c.nodes[n-1].files }

// Reconnect gives node n, which is not the first, new clients. The test has closed the old ones.
func (c *Cluster) Reconnect(n dc.NodeID) { c.nodes[n-1].connect() }

// Store is node n's block store.
func (c *Cluster) Store(n dc.NodeID) *block.Store { return c.nodes[n-1].store }

// Dir is where node n's store keeps its files.
func (c *Cluster) Dir(n dc.NodeID) string { return filepath.Join(c.dir, strconv.Itoa(int(n))) }

// Blocks is node n's block service.
func (c *Cluster) Blocks(n dc.NodeID) *data.Blocks { return c.nodes[n-1].blocks }

// leading finds the groups once they are there.
type leading struct{ c *Cluster }

func (l leading) Leading(g dc.GroupID) (replica.Replica, error) {
	if !l.c.ready.Load() {
		return nil, dc.Errorf(dc.NotLeader, "", "", "the group is being made")
	}
	return l.c.Groups[g-Group].Leading(g)
}

// Say has the care for blocks believe something else of node n than that it is up unless it is cut off.
func (c *Cluster) Say(n dc.NodeID, m data.Member) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m.Node = n
	c.as[n] = m
}

// SayRoom has meta say that so many nodes could take a group; at first that is as many as there are groups.
func (c *Cluster) SayRoom(nodes int) { c.room.Store(uint32(nodes)) }

func (c *Cluster) members(context.Context) ([]data.Member, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var all []data.Member
	for _, x := range c.nodes {
		m, said := c.as[x.id]
		if !said {
			m = data.Member{Node: x.id, Up: !c.cut[x.id] && c.stall[x.id] == nil}
		}
		all = append(all, m)
	}
	return all, nil
}

// Cut makes node n unreachable from the others, or reachable again.
func (c *Cluster) Cut(n dc.NodeID, cut bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cut[n] = cut
}

// Stall makes calls to node n wait, as a paused machine does, or lets them go on, also those that are waiting. Calls
// that n makes itself are not held.
func (c *Cluster) Stall(n dc.NodeID, stall bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch resumed := c.stall[n]; {
	case stall && resumed == nil:
		c.stall[n] = make(chan struct{})
	case !stall && resumed != nil:
		close(resumed)
		delete(c.stall, n)
	}
}

// Deafen makes the calls of node n's client fail, and has it hear nothing in streams that are open, or ends that.
func (c *Cluster) Deafen(n dc.NodeID, deaf bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deaf[n] = deaf
}

// Oversleep moves the clock of node n's client on by d, as a pause of its machine does.
func (c *Cluster) Oversleep(n dc.NodeID, d time.Duration) { c.nodes[n-1].slept.Add(int64(d)) }

// isDeaf tells whether node n is deaf now.
func (c *Cluster) isDeaf(n dc.NodeID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.deaf[n]
}

// Nodes lists the nodes.
func (c *Cluster) Nodes() []dc.NodeID {
	var all []dc.NodeID
	for _, x := range c.nodes {
		all = append(all, x.id)
	}
	return all
}

// A caller is the cluster as one node sees it.
type caller struct {
	c    *Cluster
	node dc.NodeID
}

// Conn implements client.Nodes.
func (x caller) Conn(n dc.NodeID) (grpc.ClientConnInterface, error) {
	if n == 0 || int(n) > len(x.c.nodes) {
		return nil, dc.Errorf(dc.NotFound, "dial", n.String(), "no such node")
	}
	cc := &conn{x.c, x.node, n, x.c.nodes[n-1].local}
	if x.c.line != nil {
		return x.c.line(x.node, n, cc), nil
	}
	return cc, nil
}

// Group implements client.Directory.
func (c *Cluster) Group(name string) (dc.GroupID, error) {
	n, _ := strconv.Atoi(strings.TrimPrefix(name, dc.KindData+"/"))
	return Group + dc.GroupID(n), nil
}

// Replicas implements client.Directory.
func (c *Cluster) Replicas(dc.GroupID) []dc.NodeID { return []dc.NodeID{1} }

// conn refuses calls to a node that is cut off, and holds those to one that is stalled.
type conn struct {
	c     *Cluster
	from  dc.NodeID
	node  dc.NodeID
	local *rpc.Local
}

func (x *conn) check(ctx context.Context) error {
	x.c.mu.Lock()
	cut, resumed := x.c.cut[x.node], x.c.stall[x.node]
	x.c.mu.Unlock()
	switch {
	case cut || x.c.isDeaf(x.from):
		return dc.Errorf(dc.Unavailable, "dial", x.node.String(), "cut off")
	case resumed != nil:
		select {
		case <-resumed:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return dc.Errorf(dc.Unavailable, "call", x.node.String(), "%w", ctx.Err())
		}
	}
	return nil
}

func (x *conn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	if err := x.check(ctx); err != nil {
		return err
	}
	deliver := func(ctx context.Context) error { return x.local.Invoke(ctx, method, args, reply, opts...) }
	if x.c.between != nil {
		return x.c.between(ctx, args, deliver)
	}
	return deliver(ctx)
}

func (x *conn) NewStream(ctx context.Context, d *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if err := x.check(ctx); err != nil {
		return nil, err
	}
	s, err := x.local.NewStream(ctx, d, method, opts...)
	return &stream{s, x.c, x.from}, err
}

// stream is one whose messages a deaf node does not hear while it is.
type stream struct {
	grpc.ClientStream
	c    *Cluster
	node dc.NodeID
}

// RecvMsg implements grpc.ClientStream.
func (s *stream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	for err == nil && s.c.isDeaf(s.node) {
		if !retry.Sleep(s.Context(), time.Millisecond) {
			return dc.Errorf(dc.Unavailable, "receive", "", "deaf: %w", s.Context().Err())
		}
	}
	return err
}

// CheckUnread sets [data.Config.CheckUnread].
func CheckUnread(check func(context.Context, dc.Principal, file.Snapshot) error) Option {
	return func(o *options) { o.checkUnread = check }
}
