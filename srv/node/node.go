package node

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/consensus"
	"missingos/fs"
	"missingos/srv/auth/cache"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/span"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/meta"
	"missingos/srv/pki"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	metamachine "missingos/storage/machine/meta"
)

// Node is one running member of the cluster.
type Node struct {
	cfg     Config
	id      *pki.Identity
	address string // that others reach this node by
	onHost  string // the same, but with an IP address of this machine
	ownIP   ipChoice
	log     *slog.Logger

	lock      *dirLock
	space     *space
	directory *directory
	clock     *clock
	certs     *certs
	links     *links
	quorums   *quorumWatch
	history   *history
	format    *format
	daemon    daemonServer
	greeter   *greeter
	guard     *guard.Guard
	records   *guard.Records
	local     *rpc.Local
	conns     *conns
	server    *grpc.Server
	small     *rpc.MuxServer
	strangers *rpc.Strangers
	joins     *grpc.Server // serves strangers
	admin     *grpc.Server
	replicas  *replicas
	client    *client.Client
	meta      *client.Meta
	auth      *cache.Cache
	trees     trees
	keeping   keeping
	mounted   atomic.Pointer[fs.Mounted] // status requests can arrive before /dc is mounted
	metrics   *metrics
	spans     *span.Recorder

	lenient struct { // what Client and Meta return
		client *client.Client
		meta   *client.Meta
	}

	leadersReported atomic.Bool // a heartbeat has named a leader for each open replica

	stop      context.CancelFunc
	loops     sync.WaitGroup
	ended     chan error // why the node cannot go on; holds one
	closing   sync.Once
	aborted   bool
	keepTasks bool             // for the next daemon
	closers   [phases][]closer // each in the order of opening
}

// Start runs the node of cfg.Dir and returns when it serves; the cluster need not be reachable for that. The caller must Close it.
func Start(cfg Config) (_ *Node, err error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	n := &Node{ended: make(chan error, 1)}
	n.daemon.n = n
	ctx, stop := context.WithCancel(context.Background())
	n.stop = stop
	defer func() {
		if err != nil {
			ctx, cancel := context.WithTimeout(context.Background(), dc.OpTimeout)
			defer cancel()
			err = errors.Join(err, n.Close(ctx))
		}
	}()
	if n.lock, err = lockDir(cfg.Dir); err != nil {
		return nil, err
	}
	n.closes(closeFiles, "directory lock", func(context.Context) error { return n.lock.Close() })
	n.trees.list = cfg.trees()
	cfg.Log = n.trees.wrapLog(cfg.Log)
	if err := cfg.fill(); err != nil {
		return nil, err
	}
	cfg.Log = unattended.Track(cfg.Log)
	n.cfg, n.log = cfg, cfg.Log
	if n.id, err = pki.LoadIdentity(cfg.Dir); err != nil {
		return nil, err
	}
	serving, started := markStarting(cfg.Dir)
	n.closes(closeUsers, "start", func(context.Context) error { started(); return nil })
	n.log = n.log.With("node", n.id.Node.String())
	ctx = asDaemon(ctx, n.id.Node)
	resuming := n.inherit()
	lis, err := n.open()
	if err != nil {
		return nil, err
	}
	if err := n.serve(ctx, lis); err != nil {
		return n, err
	}
	serving()
	resuming() // not after a failure: what is kept for open files must stay for another daemon
	n.loops.Go(func() { n.awaitMap(ctx); started() })
	return n, nil
}

// open makes the parts, bottom up, without starting anything but the listener.
func (n *Node) open() (net.Listener, error) {
	var err error
	if n.space, err = newSpace(n.cfg.Dir, n.id.Name, n.cfg.ReserveBytes, n.log); err != nil {
		return nil, err
	}
	n.addChecksums()
	known, err := n.knownMap()
	if err != nil {
		return nil, err
	}
	n.directory = newDirectory(n.id.Node, n.cfg.Dir, known, n.log)
	if err := n.directory.checkMayRun(); err != nil {
		return nil, err
	}
	if n.format, err = openFormat(n.directory, known); err != nil {
		return nil, err
	}
	lis := n.cfg.Listener
	if lis == nil {
		if lis, err = net.Listen("tcp", n.cfg.Listen); err != nil {
			return nil, dc.Errorf(dc.Busy, "listen", n.cfg.Listen, "%w; %s", err, listenAdvice)
		}
	}
	n.closes(closeFiles, "listener", func(context.Context) error { _ = lis.Close(); return nil })
	n.chooseAddresses(lis.Addr())
	n.metrics, n.spans = newMetrics(), span.NewRecorder()
	n.local = rpc.NewLocal()
	n.local.Log = n.log
	n.conns = &conns{id: n.id, local: n.local, self: n.address, find: n.directory.address, dial: n.cfg.Dial, open: map[dc.NodeID]*conn{}}
	n.closes(closeFiles, "connections", func(context.Context) error { n.conns.Close(); return nil })
	if err := n.openGreeter(); err != nil {
		return nil, err
	}
	n.conns.greetAt = n.greeter.greetAt
	n.conns.sparing = func(peer dc.NodeID) bool { return n.isWorker() || n.directory.isWorker(peer) }
	g := &gate{id: n.id, directory: n.directory}
	admit := &rpc.Admit{Peer: g.peer, Open: openMethods(), Observe: n.metrics.observe, Log: n.log, Spans: n.spans}
	if err := n.openGuard(g); err != nil {
		return nil, err
	}
	admit.Guard, n.local.Guard = n.guard.Remote(), n.guard.Local()
	carried := rpc.NewLocal() // what small calls may ask: the same as of the server, Raft included, which n.local does without
	n.small = rpc.NewMuxServer(carried, admitted(g, admit))
	n.small.Greet = n.greeter.greetAt("")
	n.strangers, n.joins = newStrangers(lis.Addr()), newJoinServer(admit)
	n.server = newServer(n.id, g, admit, n.small, n.strangers)
	n.clock = n.newClock()
	n.openCerts()
	n.links = newLinks(n.id.Node, n.log)
	n.quorums = &quorumWatch{log: n.log, names: n.directory.groupNames, logged: map[uint64]bool{}}
	var nodes client.Nodes = n.conns
	if n.cfg.WrapNodes != nil {
		nodes = n.cfg.WrapNodes(nodes)
	}
	n.client = client.New(client.Config{
		Formats:     n.formats(),
		Unreachable: n.links.unreachable, Removed: n.directory.removed, NeedPrincipal: true,
		Node: n.id.Node, Nodes: nodes, Directory: n.directory, Now: n.clock.now, DoubtClock: n.clock.doubt, Log: n.log,
	})
	n.meta = client.NewMeta(n.client)
	n.openAuth()
	n.lenient.client, n.lenient.meta = n.client.OrSystem(), n.meta.OrSystem()
	host := consensus.NewHost(consensus.HostConfig{
		Node: n.id.Node, LogDir: filepath.Join(n.cfg.Dir, logDir),
		Dial:  func(to dc.NodeID) (grpc.ClientConnInterface, error) { return n.conns.remote(to) },
		Spans: n.spans, Mapped: g.mapped, Format012: n.directory.allowsIncarnations, NearlyFull: n.space.isNearlyFull,
		Peer: g.peer, Fatal: n.cfg.Fatal, Space: n.space.check, SnapshotRate: n.cfg.SnapshotRate, Now: n.clock.now, Log: n.log,
		Reserve: n.space.checkReserve, MakeRoom: n.space.makeRoom,
	})
	care := &membership{self: n.id.Node, directory: n.directory, meta: n.meta, log: n.log}
	n.replicas = &replicas{
		self: n.id.Node, dir: filepath.Join(n.cfg.Dir, groupsDir), host: host, lead: care.lead, timed: n.clock.ready, grow: n.mayGrow, fatal: n.cfg.Fatal, log: n.log, open: map[dc.GroupID]*member{},
		bootID: n.cfg.BootID, incarnations: n.directory.allowsIncarnations, greeter: n.greeter,
		kinds: map[string]replica.Kind{}, makeRoom: n.space.makeRoom, ballastBytes: n.space.releasableBytes,
		release: n.space.release,
		full:    n.space.isFull, nearlyFull: n.space.isNearlyFull,
	}
	n.metrics.watch(n)
	both := registrars{n.server, carried, n.local}
	host.Register(registrars{n.server, carried})
	dcpb.RegisterJoinServer(daemonServices{registrars{n.server, n.joins}, n.id.Node}, &joiner{meta: n.meta})
	dcpb.RegisterClockServer(daemonServices{both, n.id.Node}, probeServer{n.clock, n})
	n.serveRecovery()
	return lis, n.openTrees(both)
}

// serve starts everything.
func (n *Node) serve(ctx context.Context, lis net.Listener) error {
	n.format.start(n.trees.store)
	n.loops.Go(func() { n.records.Run(ctx) })
	n.loops.Go(func() { _ = n.server.Serve(lis) })
	n.loops.Go(func() { _ = n.joins.Serve(n.strangers) })
	n.closes(closeReplicas, "server", func(ctx context.Context) error {
		return stopServer(ctx, n.server.Stop, n.joins.Stop, n.small.Close)
	})
	n.closes(closeReplicas, "marks", n.exchangeLastMarks)
	n.closes(closeReplicas, "replicas", n.replicas.Close)
	if err := n.checkAddress(lis.Addr()); err != nil {
		return err
	}
	if err := n.meetPeers(ctx); err != nil {
		return err
	}
	n.saveAddresses()
	n.watchAddress(ctx)
	n.loops.Go(func() { n.findNodes(ctx) })
	n.loops.Go(func() { n.watchRollback(ctx) })
	if err := n.openReplicas(); err != nil {
		return err
	}
	n.loops.Go(func() { n.advanceMarks(ctx) })
	n.loops.Go(func() { n.directory.follow(ctx, n.conns) })
	n.loops.Go(func() { n.clock.run(ctx) })
	n.loops.Go(func() { n.certs.run(ctx) })
	n.loops.Go(func() { n.auth.Run(ctx) })
	n.loops.Go(func() { n.checkpointMeta(ctx) })
	n.loops.Go(func() { n.probe(ctx) })
	n.loops.Go(func() { n.watchQuorums(ctx) })
	n.loops.Go(func() { n.found(ctx) })
	n.loops.Go(func() { n.host(ctx) })
	n.loops.Go(func() { n.register(ctx) })
	n.loops.Go(func() { n.format.resolve(ctx, n.meta.FormatVersion) })
	n.loops.Go(func() { n.space.watch(ctx) })
	n.loops.Go(func() { n.space.usage.Run(ctx) })
	n.loops.Go(func() { n.discardOutdatedStates(ctx) })
	n.loops.Go(func() { n.compare(ctx) })
	n.loops.Go(func() { n.scrubReplicas(ctx) })
	n.loops.Go(func() { n.reviveReplicas(ctx) })
	n.loops.Go(func() { n.removeLostNodes(ctx) })
	n.loops.Go(func() {
		if err := n.beats(ctx); err != nil {
			n.end(err)
		}
	})
	return n.runTrees()
}

// serveUsers opens the local sockets and the mount.
func (n *Node) serveUsers() error {
	if err := n.serveAdmin(); err != nil {
		return err
	}
	if err := n.serveMetrics(); err != nil {
		return err
	}
	n.log.Info("node runs", "name", n.id.Name, "cluster", n.id.Cluster, "address", n.address, "version", Version, "commit", Commit)
	if !n.cfg.NoMount {
		if err := n.mount(); err != nil {
			return err
		}
	}
	return nil
}

func (n *Node) end(err error) {
	select {
	case n.ended <- err:
	default:
	}
}

// every calls fn each period until ctx ends.
func every(ctx context.Context, period time.Duration, fn func()) {
	tick := time.NewTicker(period)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			fn()
		}
	}
}

// openReplicas opens the replicas that have a directory here and those that the map of the last run wants. What came of the map since is for host.
func (n *Node) openReplicas() error {
	groups, err := n.replicas.stored()
	if err != nil {
		return err
	}
	_, err = os.Stat(filepath.Join(n.cfg.Dir, bootstrapFile))
	founder := err == nil
	want := map[dc.GroupID]bool{}
	for _, g := range groups {
		want[g] = true
	}
	for _, rec := range n.directory.wanted() {
		want[dc.GroupID(rec.Id)] = true
	}
	for g := range want {
		rec, ok := n.directory.group(g)
		if !ok {
			n.log.Warn("ignoring the directory of a replica whose group is not in the cluster map", "group", g.String())
			continue
		}
		// A directory does not show that the group was founded: the last run may have ended just after making it.
		if rec.Bootstrap == uint64(n.id.Node) && (g != dc.MetaGroup || !slices.Contains(groups, g)) {
			continue // to be made of nothing: only by a map that is confirmed
		}
		if err := n.replicas.ensure(rec, founder && g == dc.MetaGroup); err != nil {
			if errors.Is(err, errMapUnconfirmed) {
				continue // host opens it
			}
			if errors.Is(err, dc.Unsupported) {
				n.log.Warn("cannot open a replica", "group", g.String(), "err", err)
				continue
			}
			return err
		}
	}
	return nil
}

// found writes the first records of a new cluster, once, from what Init has left; it ends when they are there.
func (n *Node) found(ctx context.Context) {
	path := filepath.Join(n.cfg.Dir, bootstrapFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return
	}
	init := &command.MetaInit{}
	if err == nil {
		err = unmarshalSummed(b, init)
	}
	if err != nil {
		n.end(dc.Errorf(dc.Corrupt, "make cluster", path,
			"%w: if the cluster has run before, remove it; otherwise empty the directory and run `dcd init` again", err))
		return
	}
	for founding := false; ctx.Err() == nil; {
		if m, ok := n.replicas.member(dc.MetaGroup); ok {
			if n.founded(m) {
				if err := os.Remove(path); err != nil {
					n.log.Warn(
						"cannot remove the cluster's bootstrap file, which holds the key of the certificate authority",
						"path", path, "err", err)
				}
				if founding { // and not a cluster of long ago whose file was left
					n.trees.founded(ctx)
				}
				return
			}
			if m.group.IsLeader() {
				founding = true
				attempt, cancel := context.WithTimeout(ctx, registerTimeout)
				if err := meta.Bootstrap(attempt, m, init); err != nil {
					n.log.Warn("cannot create the cluster yet", "err", err)
				}
				cancel()
			}
		}
		retry.Sleep(ctx, 20*time.Millisecond)
	}
}

func (n *Node) founded(m *member) bool {
	there := false
	err := m.Local(func(r storage.Reader) error { _, there = metamachine.Cluster(r); return nil })
	return err == nil && there
}

// mayGrow tells whether enough replicas of a group have room. A full follower of 0.12 neither says so nor refuses
// entries, so all must have room while there may be one.
func (n *Node) mayGrow(m *member) error {
	if rec, ok := n.directory.group(m.id); ok {
		if err := n.space.checkOthers(rec.Nodes); err != nil && n.allowsFormat(dc.Format013) != nil {
			return err
		}
	}
	return m.group.MayGrow()
}

func (n *Node) serveAdmin() error {
	lis := n.cfg.AdminListener
	if lis == nil {
		var err error
		if lis, err = listenUnix(n.cfg.Dir); err != nil {
			return err
		}
	}
	n.admin = newAdminServer(n)
	n.loops.Go(func() { _ = n.admin.Serve(lis) })
	n.closes(closeUsers, "admin socket", func(ctx context.Context) error {
		_ = os.Remove(filepath.Join(n.cfg.Dir, SocketName))
		return stopServer(ctx, n.admin.Stop)
	})
	return nil
}

// stopServer ends a server and its handlers; ctx bounds the wait for them.
func stopServer(ctx context.Context, stops ...func()) error {
	abandoned, _ := chans.Await(ctx, 0, func() error {
		for _, stop := range stops {
			stop()
		}
		return nil
	})
	if abandoned {
		return dc.Errorf(dc.Unavailable, "stop server", "", "requests are still running")
	}
	return nil
}

// ID is the node's id.
func (n *Node) ID() dc.NodeID { return n.id.Node }

// Address is where other nodes reach this one.
func (n *Node) Address() string { return n.address }

// Client is this node's way to the cluster, for the program that has started it. A call without a principal is sent as
// the daemon's own.
func (n *Node) Client() *client.Client { return n.lenient.client }

// Meta is this node's client of the meta group, with the same default as Client.
func (n *Node) Meta() *client.Meta { return n.lenient.meta }

// CollectNow deletes all blocks of this node that no file references, also those that are about to be committed. It is
// for tests in which nobody writes.
func (n *Node) CollectNow(ctx context.Context) (deleted int, err error) {
	return n.trees.store.CollectNow(asDaemon(ctx, n.id.Node))
}

// Ended gives the error for which the node cannot go on, if that happens: it has been removed, or its mount has been taken away.
func (n *Node) Ended() <-chan error { return n.ended }

// Abort ends the node like Close but hands nothing over, as far as a crash can be had in a living process; for tests.
func (n *Node) Abort(ctx context.Context) error {
	n.aborted = true
	n.replicas.abandon()
	return n.Close(ctx)
}

// ErrRestart, as the cause of the end of Run's ctx, leaves tasks running: a daemon that starts within their lease takes them over.
var ErrRestart = errors.New("the daemon may be started again")

// Run runs the node of cfg.Dir until ctx ends or it cannot go on, and closes it. While a lack of space, inodes or
// descriptors or a read-only disk keeps the node from starting, it waits.
func Run(ctx context.Context, cfg Config) error {
	n, err := startWhenPossible(ctx, cfg)
	if err != nil || n == nil {
		return err
	}
	stopReloads := n.daemon.reloadOn(cfg.Reload)
	select {
	case <-ctx.Done():
		n.keepTasks = errors.Is(context.Cause(ctx), ErrRestart)
		n.keeping.unmountUnused = n.cfg.UnmountUnused
		n.log.Info("stopping", "tasks_stay", n.keepTasks)
		stopReloads()
		err = n.prepareStop()
	case err = <-n.ended:
		n.keepTasks = errors.Is(err, ErrReexec)
	}
	stopReloads()
	closing, cancel := context.WithTimeout(context.Background(), n.cfg.StopTimeout)
	defer cancel()
	if cerr := n.Close(closing); cerr != nil {
		n.log.Warn("not everything ended cleanly", "err", cerr)
		err = errors.Join(err, cerr)
	} else {
		n.log.Info("stopped")
	}
	return err
}
