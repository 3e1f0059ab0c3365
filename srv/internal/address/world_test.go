package address

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	pb "missingos/srv/internal/address/addresspb"
	"missingos/srv/meta"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/srv/tree"
	"missingos/storage"
	"missingos/storage/command"
	machine "missingos/storage/machine/meta"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const worldNodes = 3

// A world is a leader and three holders in virtual time, with kernels that keep an address as long as they may. It
// fails the test when a second kernel gets an address.
type world struct {
	t       *testing.T
	life    context.Context
	running sync.WaitGroup
	leader  *Leader
	replica *replica.Memory

	mu         sync.Mutex
	random     *rand.Rand
	nodes      [worldNodes + 1]*node
	service    *dcpb.SvcService
	mapChanged chan struct{} // also for the service
	// maxDelay is how long a message may take. One in five is lost unless that is 0.
	maxDelay time.Duration
}

// A node is one machine. world.mu guards its fields.
type node struct {
	w        *world
	id       dc.NodeID
	expires  map[netip.Addr]time.Time
	cut      bool
	drain    bool
	unready  []string
	taskRuns bool
	holder   *Holder // nil while no daemon runs
	kill     func()
}

func newWorld(t *testing.T, seed uint64) *world {
	life, cancel := context.WithCancel(context.Background())
	w := &world{t: t, life: life, random: rand.New(rand.NewPCG(seed, 0)), mapChanged: make(chan struct{})}
	w.service = &dcpb.SvcService{Gone: true}
	for id := range dc.NodeID(worldNodes) {
		w.nodes[id+1] = &node{w: w, id: id + 1, expires: map[netip.Addr]time.Time{}}
	}
	w.leader = NewLeader(LeaderConfig{
		Log: slog.New(slog.DiscardHandler), Authorize: dc.Authorize, Directory: directory{w}, MapChanged: w.changes,
		Services: w, Members: w,
	})
	w.replica = replica.NewMemory(dc.MetaGroup, replica.Kind{
		Machine: machine.New, Lead: w.leader.Lead,
		Applied: func(dc.GroupID, dc.Index, []any) { w.change(func() {}) },
	})
	t.Cleanup(func() {
		cancel()
		w.replica.Close()
		w.running.Wait()
	})
	w.must(meta.Bootstrap(life, w.replica, &command.MetaInit{Cluster: "c", Node: &command.MetaNode{Id: 1}}))
	for _, n := range w.nodes[1:] {
		n.start()
	}
	time.Sleep(time.Millisecond) // until the term has begun
	return w
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) change(edit func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	edit()
	close(w.mapChanged)
	w.mapChanged = make(chan struct{})
}

func (w *world) changes() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mapChanged
}

func (w *world) records() (all []*command.MetaAddress) {
	_ = w.replica.Local(func(r storage.Reader) error {
		own, _ := machine.Group(r, dc.MetaGroup)
		all = own.GetAddresses()
		return nil
	})
	return all
}

func header(node dc.NodeID) *dcpb.Header {
	return &dcpb.Header{Principal: rpc.PrincipalHeader(dc.System(node))}
}

// admin calls the leader as root does.
func admin[Request any](w *world, call func(context.Context, *Request) (*pb.Empty, error), req *Request) error {
	ctx, cancel := context.WithTimeout(w.life, dc.OpTimeout)
	defer cancel()
	_, err := call(ctx, req)
	return err
}

func (w *world) add(address, service string) error {
	return admin(w, w.leader.Add, &pb.AddRequest{Header: header(1), Address: address, Service: service})
}

func (w *world) remove(ip string) error {
	return admin(w, w.leader.Remove, &pb.RemoveRequest{Header: header(1), Ip: ip})
}

func (w *world) move(ip string, node dc.NodeID) error {
	return admin(w, w.leader.Move, &pb.MoveRequest{Header: header(1), Ip: ip, Node: node.String()})
}

// having returns the machine that has an address, or 0.
func (w *world) having(ip string) dc.NodeID {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.nodes[1:] {
		if time.Now().Before(n.expires[netip.MustParseAddr(ip)]) {
			return n.id
		}
	}
	return 0
}

// travel lets a message to or from a node take its time, and tells whether it arrives.
func (w *world) travel(n *node) bool {
	w.mu.Lock()
	delay, lost := time.Millisecond, n.cut
	if w.maxDelay > 0 {
		delay += time.Duration(w.random.Int64N(int64(w.maxDelay))) >> w.random.IntN(12)
		lost = lost || w.random.IntN(5) == 0
	}
	w.mu.Unlock()
	return retry.Sleep(w.life, delay) && !lost
}

// call delivers a request also after its caller has given up.
func call[Reply any](ctx context.Context, n *node, handle func() (*Reply, error)) (*Reply, error) {
	answered := make(chan *Reply, 1)
	n.w.running.Go(func() {
		if !n.w.travel(n) {
			return
		}
		reply, _ := handle()
		if n.w.travel(n) {
			answered <- reply
		}
	})
	select {
	case reply := <-answered:
		if reply != nil {
			return reply, nil
		}
	case <-ctx.Done():
	}
	return nil, dc.Errorf(dc.Unavailable, "", "", "no answer")
}

func (n *node) daemon() *Holder {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	return n.holder
}

// Check implements Members.
func (w *world) Check(ctx context.Context, nodes []tree.Member, req *pb.CheckRequest, timeout time.Duration,
) map[dc.NodeID]*pb.Fitness {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req = &pb.CheckRequest{Header: header(1), Address: req.Address, Probe: req.Probe}
	replies := make([]*pb.Fitness, len(nodes))
	var asking sync.WaitGroup
	for i, m := range nodes {
		asking.Go(func() {
			replies[i], _ = call(ctx, w.nodes[m.ID], func() (*pb.Fitness, error) {
				if h := w.nodes[m.ID].daemon(); h != nil {
					return h.Check(w.life, req)
				}
				return nil, nil
			})
		})
	}
	asking.Wait()
	answers := map[dc.NodeID]*pb.Fitness{}
	for i, m := range nodes {
		answers[m.ID] = replies[i]
	}
	return answers
}

// Wake implements Members.
func (w *world) Wake(ctx context.Context, id dc.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, wakeTimeout)
	defer cancel()
	_, _ = call(ctx, w.nodes[id], func() (*pb.Empty, error) {
		if h := w.nodes[id].daemon(); h != nil {
			return h.Wake(w.life, &pb.WakeRequest{Header: header(1)})
		}
		return nil, nil
	})
}

// Lookup implements Services.
func (w *world) Lookup(context.Context, string) (*dcpb.SvcService, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.service, nil
}

// Subscribe implements Services.
func (w *world) Subscribe(ctx context.Context, name string, tell func(*dcpb.SvcService)) {
	for last := (*dcpb.SvcService)(nil); ctx.Err() == nil; {
		changed := w.changes()
		if s, _ := w.Lookup(ctx, name); s != last {
			tell(s)
			last = s
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

type directory struct{ *world }

func (d directory) Members() (all []tree.Member) {
	for _, n := range d.nodes[1:] {
		m, _ := d.Member(n.id)
		all = append(all, m)
	}
	return all
}

func (d directory) Member(id dc.NodeID) (tree.Member, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if id == 0 {
		return tree.Member{}, false
	}
	address := fmt.Sprintf("192.0.2.%d:1", id)
	return tree.Member{ID: id, Name: id.String(), Address: address, Drain: d.nodes[id].drain}, true
}

func (d directory) Named(name string) (tree.Member, bool) {
	all := d.Members()
	at := slices.IndexFunc(all, func(m tree.Member) bool { return m.Name == name })
	return all[max(at, 0)], at >= 0
}

// start runs a daemon unless one runs.
func (n *node) start() {
	if n.daemon() != nil {
		return
	}
	w, booted := n.w, time.Now()
	h := NewHolder(HolderConfig{
		Node: n.id, Log: slog.New(slog.DiscardHandler), Machine: n, Addresses: w.records, MapChanged: w.changes,
		Clock: func() time.Duration { return time.Since(booted) },
		Renew: func(ctx context.Context, req *pb.RenewRequest, asking func()) (*pb.RenewReply, error) {
			asking()
			req = proto.CloneOf(req)
			req.Header = header(n.id)
			return call(ctx, n, func() (*pb.RenewReply, error) { return w.leader.Renew(w.life, req) })
		},
		Endpoints: func(*command.MetaAddress) *pb.Fitness {
			w.mu.Lock()
			defer w.mu.Unlock()
			return &pb.Fitness{Unready: n.unready, TaskRuns: n.taskRuns}
		},
	})
	ctx, cancel := context.WithCancel(w.life)
	ended := make(chan struct{})
	w.running.Go(func() {
		defer close(ended)
		h.Run(ctx)
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	n.holder, n.kill = h, func() {
		cancel()
		<-ended
	}
}

// end ends the daemon, after it has called last unless that is nil.
func (n *node) end(last func(*Holder, context.Context)) {
	h := n.daemon()
	if h == nil {
		return
	}
	if last != nil {
		last(h, n.w.life)
	}
	n.kill()
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	n.holder = nil
}

// Check implements Machine. It finds no conflict, so that only the leases keep the machines apart.
func (n *node) Check(context.Context, netip.Prefix, pb.CheckRequest_Probe) (unusable, conflict string) {
	return "", ""
}

// Hold implements Machine.
func (n *node) Hold(address netip.Prefix, left func() time.Duration) (link string, added bool, _ error) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	now, ip := time.Now(), address.Addr()
	for _, other := range n.w.nodes[1:] {
		if other != n && now.Before(other.expires[ip]) {
			n.w.t.Errorf("%v takes %s, which %v has for another %v", n.id, ip, other.id, other.expires[ip].Sub(now))
		}
	}
	added = !now.Before(n.expires[ip])
	n.expires[ip] = now.Add(left())
	return "eth0", added, nil
}

// Announce implements Machine.
func (n *node) Announce(netip.Prefix) error { return nil }

// Drop implements Machine.
func (n *node) Drop(ip netip.Addr) error {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	delete(n.expires, ip)
	return nil
}
