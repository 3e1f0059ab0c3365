package sim

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/replica"
	"missingos/storage"
)

// clusterSize is one more than a group usually has, so that replicas can move.
const clusterSize = 4

// A flaw turns off a protection, to show that the simulation of several groups notices.
type flaw struct {
	noRequestIDs    bool // a retry is a new command
	noReadBarrier   bool // any replica answers reads
	noCheckpoints   bool // the log is truncated although the state is not durable
	ownClocks       bool // each replica applies entries with a clock of its own
	alwaysBootstrap bool // a replica that is created again founds the group again
}

// A cluster is a world whose nodes also run one group for each workload, on Badger. The world's own group stays idle
// beside them in the shared log.
type cluster struct {
	*world
	flaw   flaw
	groups []*realGroup
	stores map[dc.NodeID]*nodeStore

	mu       sync.Mutex // also of the fields of realGroup and nodeStore that say so
	replicas map[replicaKey]*realReplica
	wrong    error // the first violation
	erased   int   // replicas
}

type replicaKey struct {
	p     *process
	group dc.GroupID
}

// A realGroup is what the simulation knows about one group.
type realGroup struct {
	workload
	id      dc.GroupID
	founder dc.NodeID
	seen    *groupHistory

	// Guarded by the cluster's mu.
	wanted  map[dc.NodeID]bool // the nodes that should be voters
	replace map[dc.NodeID]bool // these must first be removed and erased
	losing  bool               // a lost replica is still in the configuration
	doomed  dc.NodeID          // loses its replica without being removed; zero if none does
	leaders map[dc.Term]dc.NodeID
	entries map[dc.Index]consensus.Entry
}

// A nodeStore is the part of a node's disk that holds shards.
type nodeStore struct {
	// busy is held while replicas are opened or erased, and while the node has no process. It is a channel because
	// virtual time stands still while a goroutine waits for a mutex. It guards the other fields.
	busy  chan struct{}
	p     *process
	disk  *disk
	dir   string
	lives int
	boots int                 // a shard does not trust the unsynced writes of an earlier boot
	has   map[dc.GroupID]bool // false while a replica is being erased
}

func newCluster(t *testing.T, seed uint64, plan groupPlan) *cluster {
	c := &cluster{flaw: plan.flaw, stores: map[dc.NodeID]*nodeStore{}, replicas: map[replicaKey]*realReplica{}}
	dir := t.TempDir()
	for n := dc.NodeID(1); n <= clusterSize; n++ {
		s := &nodeStore{busy: make(chan struct{}, 1), dir: filepath.Join(dir, n.String()), has: map[dc.GroupID]bool{}}
		s.busy <- struct{}{}
		c.check(os.Mkdir(s.dir, 0o700))
		c.stores[n] = s
	}
	for i, w := range plan.workloads {
		node := func(k int) dc.NodeID { return dc.NodeID((i+k)%clusterSize + 1) }
		c.groups = append(c.groups, &realGroup{
			workload: w, id: group + 1 + dc.GroupID(i), founder: node(0), seen: newGroupHistory(),
			wanted: map[dc.NodeID]bool{node(0): true, node(1): true, node(2): true}, replace: map[dc.NodeID]bool{},
			leaders: map[dc.Term]dc.NodeID{}, entries: map[dc.Index]consensus.Entry{},
		})
	}
	c.world = newWorldWith(t, seed, mutation{}, clusterSize, c)
	for _, g := range c.groups {
		c.create(g, g.founder, true)
	}
	return c
}

// check records err as the schedule's result, unless it is nil or not the first.
func (c *cluster) check(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.wrong == nil {
		c.wrong = err
	}
}

func (c *cluster) violation() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.wrong
}

// started implements guest.
func (c *cluster) started(p *process, d *disk) {
	s := c.stores[p.node]
	s.p, s.disk = p, d
	for _, g := range c.groups {
		if s.has[g.id] {
			c.open(s, g, false)
		}
	}
	<-s.busy
}

// crashed implements guest. The next process gets a copy of the shards' files as they are at this instant.
func (c *cluster) crashed(p *process, powerCut bool) (closed func()) {
	s := c.stores[p.node]
	s.busy <- struct{}{}
	synctest.Wait() // nothing writes from here until the log has been copied too
	old := s.dir
	s.lives++
	s.dir = filepath.Join(filepath.Dir(old), fmt.Sprintf("%s.%d", p.node, s.lives))
	c.check(copySparse(old, s.dir))
	if powerCut {
		s.boots++
	}
	return func() {
		for _, g := range c.groups {
			if r := c.take(p, g); r != nil {
				_ = r.shard.Close() // nobody reads these files again
			}
		}
		c.check(os.RemoveAll(old))
	}
}

// open starts a replica on its files. The caller holds s.busy.
func (c *cluster) open(s *nodeStore, g *realGroup, bootstrap bool) {
	p, disk := s.p, s.disk
	failed := func(err error) {
		if !p.dead.Load() && !disk.bad.Load() {
			c.check(fmt.Errorf("%s on %s: %w", g.name, p.node, err))
		}
	}
	shard, err := storage.Open(filepath.Join(s.dir, g.id.String()), g.machine(), storage.Config{
		MemTableBytes: 1, WriteAfter: replica.WriteSoon, BootID: strconv.Itoa(s.boots), Fatal: failed, Rotten: failed,
	})
	if err != nil {
		failed(err)
		return
	}
	cfg := consensus.GroupConfig{ID: g.id, Dir: filepath.Join(s.disk.dir, g.id.String()), Machine: shardMachine{
		Shard: shard, skipCheckpoint: c.flaw.noCheckpoints,
		applying: func(e consensus.Entry) storage.Entry { return c.applying(p, g, e) },
	}}
	if bootstrap {
		cfg.Bootstrap = []dc.NodeID{p.node}
	}
	member, err := p.host.Open(cfg)
	if err != nil {
		failed(errors.Join(err, shard.Close()))
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.replicas[replicaKey{p, g.id}] = &realReplica{member, shard}
}

// onNode runs do with a node's store, unless the node is down or busy.
func (c *cluster) onNode(n dc.NodeID, do func(*nodeStore)) {
	s := c.stores[n]
	select {
	case s.busy <- struct{}{}:
		if !s.p.dead.Load() {
			do(s)
		}
		<-s.busy
	default:
	}
}

// create gives node n an empty replica if it has none and is up.
func (c *cluster) create(g *realGroup, n dc.NodeID, bootstrap bool) {
	c.onNode(n, func(s *nodeStore) {
		if !s.has[g.id] && c.wipe(s, g) {
			s.has[g.id] = true
			c.open(s, g, bootstrap)
		}
	})
}

// erase destroys the replica of node n, and tells whether the node has none now.
func (c *cluster) erase(ctx context.Context, g *realGroup, n dc.NodeID) (gone bool) {
	c.onNode(n, func(s *nodeStore) {
		gone = true
		r := c.take(s.p, g)
		if r == nil {
			return
		}
		_ = r.group.Close(ctx) // the log may have failed
		c.check(r.shard.Close())
		s.has[g.id] = false
		c.wipe(s, g)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.erased++
	})
	return gone
}

// wipe removes what is left of a replica. It fails on a bad disk.
func (c *cluster) wipe(s *nodeStore, g *realGroup) bool {
	if s.p.log.Drop(g.id) != nil {
		return false
	}
	c.check(os.RemoveAll(filepath.Join(s.disk.dir, g.id.String())))
	c.check(os.RemoveAll(filepath.Join(s.dir, g.id.String())))
	return true
}

// replica finds an open replica of a process; nil if there is none.
func (c *cluster) replica(p *process, g *realGroup) *realReplica {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.replicas[replicaKey{p, g.id}]
}

func (c *cluster) take(p *process, g *realGroup) *realReplica {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.replicas[replicaKey{p, g.id}]
	delete(c.replicas, replicaKey{p, g.id})
	return r
}

// applying checks that no replica has applied another entry at the same index.
func (c *cluster) applying(p *process, g *realGroup, e consensus.Entry) storage.Entry {
	c.mu.Lock()
	first, known := g.entries[e.Index]
	if !known && !p.dead.Load() {
		g.entries[e.Index] = e
	}
	c.mu.Unlock()
	if known && !p.dead.Load() && !reflect.DeepEqual(first, e) {
		c.check(fmt.Errorf("%s: %s applies another entry at index %d: of term %d, not %d",
			g.name, p.node, e.Index, e.Term, first.Term))
	}
	if c.flaw.ownClocks {
		e.Clock += int64(p.node)
	}
	return storage.Entry{Index: e.Index, Term: e.Term, Clock: e.Clock, Commands: e.Commands}
}

// watchLeaders checks that no two nodes lead a group in the same term, whether or not they commit anything.
func (c *cluster) watchLeaders(ctx context.Context) {
	for sleep(ctx, 20*time.Millisecond) == nil {
		for _, n := range c.nodes() {
			p := c.process(n)
			for _, g := range c.groups {
				if r := c.replica(p, g); r != nil {
					c.checkLeader(g, n, r)
				}
			}
		}
	}
}

func (c *cluster) checkLeader(g *realGroup, n dc.NodeID, r *realReplica) {
	// The term is read first, because a leader steps down before it takes a later term. It cannot win that term in
	// between, since an election takes virtual time.
	_, term := r.group.Leader()
	if leader, again := r.group.Leader(); leader != n || again != term {
		return
	}
	c.mu.Lock()
	other := g.leaders[term]
	g.leaders[term] = n
	c.mu.Unlock()
	if other != 0 && other != n {
		c.check(fmt.Errorf("%s: two leaders in term %d, %s and %s", g.name, term, other, n))
	}
}
