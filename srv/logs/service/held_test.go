package service

import (
	"context"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/auditheld/heldpb"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

// A fleet is the services of five members with one /dc/data. It runs in a synctest bubble.
type fleet struct {
	tree.Replicas
	t     *testing.T
	data  *memory
	dir   string
	holds atomic.Int64 // calls of Hold

	mu      sync.Mutex
	members []tree.Member
	running map[dc.NodeID]*rig
	old     map[dc.NodeID]bool // it runs 0.15
}

func runFleet(t *testing.T, test func(*fleet)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fleet{
			t: t, data: &memory{files: map[string][]byte{}}, dir: t.TempDir(),
			running: map[dc.NodeID]*rig{}, old: map[dc.NodeID]bool{},
		}
		for id := dc.NodeID(1); id <= 5; id++ {
			f.members = append(f.members, tree.Member{ID: id, Name: id.String()})
		}
		for _, m := range f.Members() {
			f.start(m.ID)
			defer f.stop(m.ID)
		}
		test(f)
	})
}

func (f *fleet) change(fn func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn()
}

func (f *fleet) node(id dc.NodeID) (r *rig) {
	f.change(func() { r = f.running[id] })
	return r
}

func (f *fleet) start(id dc.NodeID) {
	env := &tree.Env{
		Node: id, Name: id.String(), Dir: filepath.Join(f.dir, id.String()), Authorize: dc.Authorize, Now: time.Now,
		Disk: func() tree.Disk { return tree.Disk{Free: math.MaxInt64} }, ClockAgreed: func() bool { return true },
		Directory: f, Replicas: f,
	}
	onNode := func(ctx context.Context, to dc.NodeID, call client.Call) error {
		return call(ctx, wire{fleet: f, to: to}, &dcpb.Header{Principal: rpc.PrincipalHeader(dc.System(id))})
	}
	env.Fanout = &tree.Fanout{Self: id, OnNode: onNode}
	r := &rig{t: f.t}
	r.Service, _ = New(env, Config{Daemon: NewDaemon(), Data: f.data})
	ctx, cancel := context.WithCancel(f.t.Context())
	var loops sync.WaitGroup
	for _, loop := range r.Loops() {
		loops.Go(func() { loop(ctx) })
	}
	r.stop = func() {
		cancel()
		loops.Wait()
		_ = r.Release()
	}
	f.change(func() { f.running[id], f.members[id-1].Down = r, false })
}

func (f *fleet) stop(id dc.NodeID) {
	r := f.node(id)
	f.change(func() { f.running[id], f.members[id-1].Down = nil, true })
	if r != nil {
		r.stop()
	}
}

func (f *fleet) setOutage(down bool) { f.data.change(func() { f.data.down = down }) }

// heldFiles lists what a node holds for others.
func (f *fleet) heldFiles(id dc.NodeID) []string {
	names, _ := filepath.Glob(filepath.Join(f.dir, id.String(), auditName, heldName, "*", "*"))
	return names
}

// wantAfterOutage ends the outage, and expects the first acts in the audit of the last node, and nothing held.
func (f *fleet) wantAfterOutage(acts int) {
	f.t.Helper()
	f.setOutage(false)
	time.Sleep(time.Minute)
	f.node(5).wantActs(false, acts)
	for _, m := range f.Members() {
		if left := f.heldFiles(m.ID); !m.Down && len(left) > 0 {
			f.t.Errorf("%s still holds %q", m.Name, left)
		}
	}
}

func (f *fleet) Members() (members []tree.Member) {
	f.change(func() { members = slices.Clone(f.members) })
	return slices.DeleteFunc(members, func(m tree.Member) bool { return m.Removed })
}

func (f *fleet) Member(id dc.NodeID) (m tree.Member, _ bool) {
	if id == 0 {
		return m, false
	}
	f.change(func() { m = f.members[id-1] })
	return m, true
}

func (f *fleet) Named(name string) (tree.Member, bool) {
	for _, m := range f.Members() {
		if m.Name == name {
			return m, true
		}
	}
	return tree.Member{}, false
}

func (*fleet) Status() []tree.ReplicaStatus { return nil }

// A wire leads to one node of a fleet.
type wire struct {
	grpc.ClientConnInterface
	fleet *fleet
	to    dc.NodeID
}

func (w wire) Invoke(ctx context.Context, method string, req, reply any, _ ...grpc.CallOption) error {
	r, old := w.fleet.node(w.to), false
	w.fleet.change(func() { old = w.fleet.old[w.to] })
	hold, isHold := req.(*heldpb.HoldRequest)
	switch {
	case r == nil:
		return dc.Unavailable
	case !isHold:
		return loopback{r: r}.Invoke(ctx, method, req, reply)
	case old:
		return dc.Unsupported
	}
	w.fleet.holds.Add(1)
	got, err := holder{s: r.audit}.Hold(ctx, hold)
	if err == nil {
		proto.Merge(reply.(*heldpb.HoldReply), got)
	}
	return err
}

func TestTheAuditKeepsTheLinesOfANodeThatIsLostDuringAnOutage(t *testing.T) {
	for name, meanwhile := range map[string]func(*fleet){
		"at once":         func(*fleet) {},
		"after a segment": func(*fleet) { time.Sleep(time.Hour) },
		"after a restart": func(f *fleet) { f.stop(1); f.start(1) },
		"after its holders": func(f *fleet) {
			for _, m := range f.Members() {
				if m.ID != 5 && len(f.heldFiles(m.ID)) > 0 {
					f.stop(m.ID)
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			runFleet(t, func(f *fleet) {
				f.node(1).act(0, 2)
				f.setOutage(true)
				f.node(1).act(2, 1500) // several blocks
				meanwhile(f)
				f.node(1).act(1500, 1502)
				f.stop(1)
				f.change(func() { f.members[0].Removed = true })
				for _, m := range f.Members() { // as `dcd recover` does
					if !m.Down {
						f.stop(m.ID)
						f.start(m.ID)
					}
				}
				f.wantAfterOutage(1502)
			})
		})
	}
}

func TestHeldLinesOfARemovedNodeAppearAfterTheAuditWasReadWithoutThem(t *testing.T) {
	runFleet(t, func(f *fleet) {
		f.setOutage(true) // its failed write leaves a tail without a whole line
		f.node(1).act(0, 1)
		f.stop(1)
		f.change(func() { f.members[0].Removed = true })
		f.setOutage(false)
		f.node(5).wantActs(false, 0)
		f.wantAfterOutage(1)
	})
}

func TestTheAuditIsHandedOverPastMembersOfTheLastRelease(t *testing.T) {
	runFleet(t, func(f *fleet) {
		f.change(func() { f.old = map[dc.NodeID]bool{2: true, 3: true, 4: true} })
		f.setOutage(true)
		f.node(1).act(0, 2)
		f.stop(1)
		f.wantAfterOutage(2)
	})
}

func TestHeldLinesAreShownOnceIfTheirNodeSurvives(t *testing.T) {
	runFleet(t, func(f *fleet) {
		f.node(1).act(0, 2)
		if calls := f.holds.Load(); calls != 0 {
			t.Errorf("%d calls of Hold without an outage", calls)
		}
		f.setOutage(true)
		f.node(1).act(2, 1000)
		calls := f.holds.Load()
		time.Sleep(sealAge / 2)
		if more := f.holds.Load() - calls; calls == 0 || more != 0 {
			t.Errorf("%d calls of Hold for new lines, and %d for none", calls, more)
		}
		f.wantAfterOutage(1000)
		f.node(1).act(1000, 1001)
		f.stop(1)
		f.node(5).wantActs(false, 1001)
	})
}
