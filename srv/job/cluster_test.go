package job_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"

	"missingos/scheduler/agent"
	"missingos/scheduler/driver"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/job"
	"missingos/srv/replica"
	"missingos/srv/rpc"
)

// In Go 1.26 the timers of a bubble share one context of the race detector, which crashes when two threads fire timers that are due already, as agents have.
// It finds races on one processor too.
func TestMain(m *testing.M) {
	runtime.GOMAXPROCS(1)
	goleak.VerifyTestMain(m)
}

const group dc.GroupID = 3

// A cluster is the service over one replica in memory, with the agents of nodes that reach it through wires that can be cut. Processes are
// in memory; the cluster sees to it that no two of one task live at the same time.
type cluster struct {
	t      *testing.T
	rep    *replica.Memory
	local  *rpc.Local
	start  time.Time
	nodes  []*node
	holder atomic.Uint64 // of all inputs
	mixed  atomic.Bool   // some node runs release 0.11
	jobs   *client.Jobs  // is never cut off

	service *job.Service
	auth    authority
	disk    fakeDisk

	before015 atomic.Bool // the gate of 0.15 is shut

	dataDown atomic.Bool
	removed  atomic.Pointer[string] // the latest tree

	deposed atomic.Bool // the leader is not confirmed any more, and does not know

	mu                 sync.Mutex
	alive              map[string]*process // by job and task
	fences             map[string]uint64   // the last one of each
	started, succeeded int
	log                []byte
}

func newCluster(t *testing.T, nodes int) *cluster {
	return newClusterWith(t, nodes, func(*job.Config) {}, func(*replica.Kind) {})
}

func newClusterWith(t *testing.T, nodes int, configure func(*job.Config), adapt func(*replica.Kind)) *cluster {
	c := &cluster{t: t, local: rpc.NewLocal(), start: time.Now(), alive: map[string]*process{}, fences: map[string]uint64{}}
	c.jobs = jobsOf(1, &wire{ClientConnInterface: c.local})
	lazy := &lazyReplicas{}
	cfg := job.Config{Replicas: lazy, Format012: c.format012, RemoveTree: c.removeTree}
	cfg.Holders = func(context.Context, string) ([]dc.NodeID, error) {
		return []dc.NodeID{dc.NodeID(c.holder.Load())}, nil
	}
	cfg.Agents = client.NewJobs(client.New(client.Config{Node: 1, Nodes: c}))
	cfg.Formats = cfg.Formats.With(dc.Format015, func() error {
		if c.before015.Load() {
			return dc.Errorf(dc.Unsupported, "", "", "the upgrade is not finalized")
		}
		return nil
	})
	c.auth.configure(&cfg)
	withEmptyStores(&cfg)
	c.disk.configure(&cfg)
	configure(&cfg)
	c.service = job.New(cfg)
	kind := c.service.Kind()
	adapt(&kind)
	lead := kind.Lead
	kind.Lead = func(ctx context.Context, r replica.Replica) { lead(ctx, doubted{r, c}) }
	kind.Register(c.local)
	c.rep = replica.NewMemory(group, kind)
	lazy.Replicas = c.rep
	t.Cleanup(c.rep.Close)
	for i := range nodes {
		c.nodes = append(c.nodes, c.node(dc.NodeID(i+1)))
	}
	time.Sleep(time.Second)
	synctest.Wait()
	return c
}

// lazyReplicas ties the service to a replica that is made from it.
type lazyReplicas struct{ replica.Replicas }

// A node is an agent, its wire, and its runner.
type node struct {
	c        *cluster
	id       dc.NodeID
	wire     *wire
	leases   job.Leases
	back     backWire
	agent    *agent.Agent
	draining atomic.Bool
	stale    atomic.Bool         // it has not heard of mode enforce
	kept     map[string]*process // under c.mu

	lowestPort atomic.Pointer[string] // nil on a node of release 0.15
}

type wire struct {
	grpc.ClientConnInterface
	cut atomic.Bool
}

func (w *wire) Conn(dc.NodeID) (grpc.ClientConnInterface, error) { return w, nil }
func (w *wire) Group(string) (dc.GroupID, error)                 { return group, nil }
func (w *wire) Replicas(dc.GroupID) []dc.NodeID                  { return []dc.NodeID{1} }

func (w *wire) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	if w.cut.Load() {
		return dc.Errorf(dc.Unavailable, "", "", "the wire is cut")
	}
	err := w.ClientConnInterface.Invoke(ctx, method, args, reply, opts...)
	if w.cut.Load() {
		return dc.Errorf(dc.Unavailable, "", "", "the wire was cut")
	}
	return err
}

func (c *cluster) now() time.Duration { return time.Since(c.start) }

func jobsOf(id dc.NodeID, w *wire) *client.Jobs {
	return client.NewJobs(client.New(client.Config{Node: id, Nodes: w, Directory: w}))
}

func (c *cluster) node(id dc.NodeID) *node {
	n := &node{c: c, id: id, wire: &wire{ClientConnInterface: c.local}, kept: map[string]*process{}}
	n.back.Local = rpc.NewLocal()
	n.leases.Register(n.back.Local)
	n.boot()
	c.t.Cleanup(func() { n.agent.Close(context.Background(), false) })
	return n
}

func (n *node) boot() {
	cfg := agent.Config{Leader: jobsOf(n.id, n.wire), Runner: n, Archive: n.c, Now: n.c.now, Offer: func() *work.Node {
		labels := map[string]string{"node": n.id.String(), "sandbox": "true", "images": "true", "dc.disks": "true"}
		if port := n.lowestPort.Load(); port != nil {
			labels[jobspec.LowestPortLabel] = *port
		}
		return &work.Node{
			Name: n.id.String(), Capacity: work.Amount{1000, 1024, 0, 0, 100}.Slice(),
			Draining: n.draining.Load(), Labels: labels,
		}
	}}
	cfg.Secrets, cfg.Enforce = n.c.auth.secrets, func() bool { return !n.stale.Load() && n.c.auth.Rules().Enforce() }
	n.agent = agent.Start(cfg)
	n.leases.Serve(n.agent)
}

// crash ends the agent unheard, and starts another after a while.
func (n *node) crash(down time.Duration) {
	n.wire.cut.Store(true)
	over, cancel := context.WithCancel(context.Background())
	cancel()
	n.agent.Close(over, true)
	time.Sleep(down)
	n.wire.cut.Store(false)
	n.boot()
}

func (n *node) Recover() (all []agent.Process) {
	n.c.mu.Lock()
	defer n.c.mu.Unlock()
	for _, p := range n.kept {
		if p.exit == nil {
			all = append(all, p)
		}
	}
	return all
}

func (n *node) Find(a *work.Attempt) agent.Process {
	n.c.mu.Lock()
	defer n.c.mu.Unlock()
	if p := n.kept[a.Name()]; p != nil {
		return p
	}
	return nil
}

func (n *node) Start(ctx context.Context, t *driver.Task) (agent.Process, error) {
	exclusive := func(v jobspec.Volume) bool { return v.Exclusive }
	if t.Spec.HasDisk() || t.Spec.HasSnapshot() || slices.ContainsFunc(t.Spec.Volumes, exclusive) {
		asDaemon := dc.WithPrincipal(ctx, dc.System(n.id))
		if _, err := jobsOf(n.id, n.wire).OpenVolumes(asDaemon, t.Attempt, t.Fence, t.Owner); err != nil {
			return nil, err
		}
	}
	n.c.mu.Lock()
	defer n.c.mu.Unlock()
	if n.kept[t.Attempt.Name()] != nil {
		n.c.t.Errorf("%v is started twice", t.Attempt)
	}
	p := &process{c: n.c, task: t, name: fmt.Sprint(t.Job, "/", t.Attempt.Task), started: make(chan struct{}), done: make(chan struct{})}
	if slices.Contains(t.Spec.Command, jobspec.PullProgram) { // it has the name of the job, and runs beside its tasks
		p.name = fmt.Sprint("pull ", t.Attempt.Job)
	}
	n.kept[t.Attempt.Name()] = p
	return p, nil
}

func (n *node) Prune(time.Time, func(string) bool) error { return nil }

func (c *cluster) Log(_ context.Context, _ uint64, lines []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.log = append(c.log, lines...)
	return nil
}

// longOutput is too long for the report of a task's end, so the agent calls Seal for it.
var longOutput = strings.Repeat("x", dc.MaxReportedOutput+1)

// Seal takes a second, in which the task has ended and nobody has been told.
func (c *cluster) Seal(ctx context.Context, _ *work.Attempt, _ work.Look_At, _ int64, _ []byte) error {
	select {
	case <-time.After(time.Second):
	case <-ctx.Done():
	}
	return ctx.Err()
}

func (c *cluster) Forget(context.Context, *work.Attempt) {}

// A process is a task in memory, with its shim. It prints $SAYS, and succeeds after $LIVES, if that is set.
type process struct {
	c             *cluster
	task          *driver.Task
	name          string
	started, done chan struct{}
	sick          atomic.Bool // it fails checks; the reverse with the variable STARTS_SICK
	memory        atomic.Int64
	says          atomic.Pointer[string] // replaces $SAYS
	progress      driver.Progress

	// Under c.mu.
	exit     *shim.Exit
	deadline time.Duration
	lease    *time.Timer
}

func (p *process) Order(o shim.Order) {
	p.c.mu.Lock()
	defer p.c.mu.Unlock()
	switch left := o.Deadline - p.c.now(); {
	case p.exit != nil:
	case o.Stop || o.Kill:
		p.endAfter(200*time.Millisecond, shim.Exit{Code: 143, Cause: shim.Ordered})
	case o.Fail != "":
		p.endAfter(0, shim.Exit{Code: 143, Cause: shim.Failed, Reason: o.Fail})
	case o.Curtail >= p.deadline && o.Deadline <= p.deadline, o.Curtail == 0 && o.Deadline <= p.deadline:
	case p.lease != nil:
		p.deadline = max(o.Deadline, o.Curtail)
		p.lease.Reset(p.deadline - p.c.now())
	default:
		p.deadline = o.Deadline
		if p.lease = time.AfterFunc(left, p.Abort); left > 0 {
			p.beginLocked()
		}
	}
}

func (p *process) beginLocked() {
	c := p.c
	if c.alive[p.name] != nil || p.task.Fence <= c.fences[p.name] {
		c.t.Errorf("at %v: %v begins beside another attempt, or after a later one", c.now(), p.task.Attempt)
	}
	c.alive[p.name], c.fences[p.name], c.started = p, p.task.Fence, c.started+1
	close(p.started)
	if lives, err := time.ParseDuration(p.task.Spec.Env["LIVES"]); err == nil {
		p.endAfter(lives, shim.Exit{})
	}
}

func (p *process) endAfter(d time.Duration, exit shim.Exit) {
	end := func() {
		p.c.mu.Lock()
		defer p.c.mu.Unlock()
		if p.exit != nil {
			return
		}
		if p.exit = &exit; p.c.alive[p.name] == p {
			delete(p.c.alive, p.name)
		}
		if exit.Code == 0 {
			p.c.succeeded++
		}
		close(p.done)
	}
	if d > 0 {
		time.AfterFunc(d, end)
	} else { // see docs/testing.md on timers that are due at once
		go end()
	}
}

func (p *process) Exec(_ context.Context, _ *work.Exec, _ func(*work.ExecOutput) error) error {
	if p.sick.Load() != (p.task.Spec.Env["STARTS_SICK"] != "") {
		return errors.New("sick")
	}
	return nil
}

func (p *process) Output(stream int, off int64, limit int) ([]byte, int64, int64, error) {
	text := []string{p.task.Spec.Env["SAYS"], ""}[stream]
	if says := p.says.Load(); says != nil && stream == 0 {
		text = *says
	}
	return []byte(text[off:min(len(text), int(off)+limit)]), 0, int64(len(text)), nil
}

func (p *process) Abort()                           { p.endAfter(0, shim.Exit{Code: 137, Cause: shim.Lost}) }
func (p *process) Task() *driver.Task               { return p.task }
func (p *process) Started() <-chan struct{}         { return p.started }
func (p *process) Done() <-chan struct{}            { return p.done }
func (p *process) Wrote() <-chan struct{}           { return nil }
func (p *process) PID() int                         { return 42 }
func (p *process) Note() string                     { return "" }
func (p *process) Exit() shim.Exit                  { return *p.exit }
func (p *process) Usage() *work.Usage               { return &work.Usage{MemoryBytes: p.memory.Load()} }
func (p *process) Progress() driver.Progress        { return p.progress }
func (p *process) SaveProgress(now driver.Progress) { p.progress = now }
func (p *process) Freeze(bool)                      {}
func (p *process) Sealed()                          {}
