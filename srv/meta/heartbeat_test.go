package meta

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
)

const fleetDeadAfter = 20 * time.Second

// A fleet is a meta group in a synctest bubble, with nodes that are only their heartbeats.
type fleet struct {
	*one
	t       *testing.T
	service *Service
	beats   map[dc.NodeID]*dcpb.MetaHeartbeatRequest // of the nodes that run
	rows    atomic.Int64                             // that the service has read
	shutOut atomic.Uint64                            // the node that a recovery has shut out
}

func startFleet(t *testing.T, nodes int) *fleet {
	f := &fleet{one: &one{Local: rpc.NewLocal()}, t: t, beats: map[dc.NodeID]*dcpb.MetaHeartbeatRequest{}}
	local := func() (replica.Replica, bool) { return countedReplica{f.replica, &f.rows}, true }
	removed := func(n dc.NodeID) bool { return uint64(n) == f.shutOut.Load() }
	f.service = New(Config{DeadAfter: fleetDeadAfter, Local: local, Removed: removed})
	kind := f.service.Kind()
	kind.Register(f.Local)
	kind.Lead = func(ctx context.Context, r replica.Replica) { f.service.lead(ctx, countedReplica{r, &f.rows}) }
	f.replica = replica.NewMemory(dc.MetaGroup, kind)
	t.Cleanup(f.replica.Close)
	f.found(t)
	synctest.Wait()
	for n := 1; n <= nodes; n++ {
		if name := fmt.Sprint("node", n); n > 1 {
			hash := pki.Hash([]byte(name))
			token := &command.MetaMintToken{Hash: hash, ExpiresMs: f.replica.Clock() + 1000}
			f.do(&command.MetaCommand{Op: &command.MetaCommand_MintToken{MintToken: token}})
			admit := &command.MetaAdmit{Hash: hash, KeyHash: hash, Name: name, Address: name + ":1"}
			f.do(&command.MetaCommand{Op: &command.MetaCommand_Admit{Admit: admit}})
		}
		store := &dcpb.MetaStore{UsedBytes: dc.GiB, FreeBytes: dc.GiB}
		f.beats[dc.NodeID(n)] = &dcpb.MetaHeartbeatRequest{Store: store}
	}
	f.run(3 * time.Second)
	return f
}

func (f *fleet) do(c *command.MetaCommand) {
	f.t.Helper()
	if _, err := f.service.term.do(f.t.Context(), f.replica.NewID(), c); err != nil {
		f.t.Fatal(err)
	}
}

// run lets time pass, with a heartbeat of each running node every second.
func (f *fleet) run(d time.Duration) {
	for range d / time.Second {
		time.Sleep(time.Second)
		for n, req := range f.beats {
			f.beat(n, req)
		}
		synctest.Wait()
	}
}

func (f *fleet) beat(n dc.NodeID, req *dcpb.MetaHeartbeatRequest) *dcpb.MetaHeartbeatReply {
	f.t.Helper()
	reply, err := f.client(n).Heartbeat(f.t.Context(), req)
	if err != nil {
		f.t.Fatal(err)
	}
	return reply
}

func (f *fleet) refresh(v *client.NodeView) []client.NodeState {
	f.t.Helper()
	changed, err := v.Refresh(f.t.Context())
	if err != nil {
		f.t.Fatal(err)
	}
	slices.SortFunc(changed, func(a, b client.NodeState) int { return int(a.ID) - int(b.ID) })
	return changed
}

// A countedReplica counts the rows that scans yield.
type countedReplica struct {
	replica.Replica
	rows *atomic.Int64
}

func (c countedReplica) Local(fn func(storage.Reader) error) error {
	return c.Replica.Local(func(r storage.Reader) error { return fn(countedReader{r, c.rows}) })
}

func (c countedReplica) View(ctx context.Context, fn func(storage.Reader) error) error {
	return c.Replica.View(ctx, func(r storage.Reader) error { return fn(countedReader{r, c.rows}) })
}

type countedReader struct {
	storage.Reader
	rows *atomic.Int64
}

func (c countedReader) Scan(span storage.Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		for key, value := range c.Reader.Scan(span) {
			if c.rows.Add(1); !yield(key, value) {
				return
			}
		}
	}
}

func TestANodeViewFollowsEveryStateOfANode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, 8)
		m := f.client(1)
		v := m.NewNodeView()
		if got := f.refresh(v); len(got) != 8 {
			t.Fatalf("the first refresh gave %d nodes, want 8", len(got))
		}
		want := client.NodeState{ID: 8, Name: "node8", Up: true, HasStore: true}
		expect := func(what string, err error, wait time.Duration) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
			f.run(wait)
			if diff := cmp.Diff(f.refresh(v), []client.NodeState{want}); diff != "" {
				t.Errorf("%s: %s", what, diff)
			}
		}
		f.beats[8].Store = &dcpb.MetaStore{UsedBytes: 1, FreeBytes: 2, Blocks: 3}
		want.Store = file.Store{Used: 1, Free: 2, Blocks: 3}
		expect("space", nil, time.Second)
		want.Zone, want.Rack = "z", "r"
		expect("labels", m.Label(t.Context(), "node8", map[string]string{"zone": "z", "rack": "r"}), time.Second)
		want.Drain = true
		expect("drain", m.Drain(t.Context(), "node8", true), time.Second)
		delete(f.beats, 8)
		want.Up = false
		expect("down", nil, downAfter+time.Second)
		want.Dead = true
		expect("dead", nil, fleetDeadAfter)
		f.beats[8] = &dcpb.MetaHeartbeatRequest{}
		want.Up, want.Dead, want.HasStore, want.Store = true, false, false, file.Store{}
		expect("back, without a report of its store", nil, time.Second)
		want.Up, want.Removed = false, true
		expect("removed", m.ForceRemoveNode(t.Context(), "node8"), time.Second)

		f.replica.Resign()
		f.replica.Lead()
		f.beats[2].Store = &dcpb.MetaStore{}
		want = client.NodeState{ID: 2, Name: "node2", Up: true, HasStore: true}
		expect("a new leader", nil, 2*time.Second)
	})
}

// withoutNodeChanges is a leader of a version that lacks that call.
type withoutNodeChanges struct{ *one }

func (o withoutNodeChanges) Conn(dc.NodeID) (grpc.ClientConnInterface, error) { return o, nil }

func (o withoutNodeChanges) Invoke(ctx context.Context, method string, in, out any, _ ...grpc.CallOption) error {
	if method == dcpb.Meta_NodeChanges_FullMethodName {
		return status.Error(codes.Unimplemented, "unknown method")
	}
	return o.one.Invoke(ctx, method, in, out)
}

func TestANodeViewFallsBackToStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, 4)
		c := client.New(client.Config{Node: 1, Nodes: withoutNodeChanges{f.one}, Directory: f})
		v := client.NewMeta(c).NewNodeView()
		if got := f.refresh(v); len(got) != 4 || !got[3].Up {
			t.Fatalf("the first refresh gave %v, want 4 nodes that are up", got)
		}
		delete(f.beats, 4)
		f.run(fleetDeadAfter + time.Second)
		if diff := cmp.Diff(f.refresh(v), []client.NodeState{{ID: 4, Name: "node4", Dead: true}}); diff != "" {
			t.Error(diff)
		}
	})
}

func TestRepliesNameOnlyWhatHasChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, 50)
		for n := dc.NodeID(41); n <= 50; n++ {
			delete(f.beats, n)
		}
		f.beats[2].Full = true
		f.run(downAfter + time.Second)
		for _, cursor := range []*dcpb.MetaCursor{nil, {Epoch: 2, Sequence: 5}} {
			r := f.beat(1, &dcpb.MetaHeartbeatRequest{Cursor: cursor})
			if r.Partial || len(r.DownNodes) != 10 || !slices.Equal(r.FullNodes, []uint64{2}) {
				t.Errorf("cursor %v: got %v, want the whole lists", cursor, r)
			}
		}
		f.beats[1].Cursor = f.beat(1, f.beats[1]).Cursor
		if r := f.beat(1, f.beats[1]); !r.Partial || len(r.ChangedNodes)+len(r.DownNodes)+len(r.FullNodes) > 0 {
			t.Errorf("without a change: got %v, want no nodes", r)
		}
		states := f.service.term.nodes.changes(nil).Cursor
		f.beat(50, &dcpb.MetaHeartbeatRequest{Full: true})
		r := f.beat(1, f.beats[1])
		only := []uint64{50}
		if !slices.Equal(r.ChangedNodes, only) || !slices.Equal(r.FullNodes, only) || r.DownNodes != nil {
			t.Errorf("after node 50 came back full: got %v", r)
		}
		if got := f.service.term.nodes.changes(states).Nodes; len(got) != 1 {
			t.Errorf("got the changes %v, want node 50 alone", got)
		}
	})
}

func TestSmallMovesOfSpaceArePublishedAtABoundedRate(t *testing.T) {
	const nodes, seconds = 4000, 60
	table, start := newNodeTable(), time.Now()
	report := func(n dc.NodeID, second, free int64) {
		req := &dcpb.MetaHeartbeatRequest{Store: &dcpb.MetaStore{FreeBytes: free}}
		table.hear(n, &beat{at: start.Add(time.Duration(second) * time.Second), req: req})
	}
	for n := range dc.NodeID(nodes) {
		table.observe(viewNode{id: n, up: true}, false)
		report(n, 0, dc.GiB)
	}
	before := table.states.sequence
	for second := range int64(seconds) {
		for n := range dc.NodeID(nodes) {
			report(n, second+1, dc.GiB-second-1)
		}
	}
	if got := table.states.sequence - before; got == 0 || got > 200*seconds {
		t.Errorf("%d changes in %d s, want 1 to 200 a second", got, seconds)
	}
	cursor := table.changes(nil).Cursor
	report(7, seconds, dc.GiB*98/100)
	if got := table.changes(cursor).Nodes; len(got) != 1 {
		t.Errorf("a move of 2%% gave the changes %v, want one at once", got)
	}
}

func TestAMassFailureIsToldAtABoundedRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const down, callers = 5000, 1000
		table := newNodeTable()
		cursors := slices.Repeat([]*dcpb.MetaCursor{{Epoch: table.epoch}}, callers)
		for n := range dc.NodeID(2 * down) {
			table.observe(viewNode{id: n}, true)
		}
		for n := range dc.NodeID(down) {
			table.observe(viewNode{id: 2 * n, up: true}, false)
		}
		told := 0
		for range 3 {
			listed := 0
			for i, cursor := range cursors {
				reply := &dcpb.MetaHeartbeatReply{}
				table.listUnusable(cursor, reply)
				cursors[i], listed = reply.Cursor, listed+len(reply.DownNodes)
				isUp := func(n uint64) bool { return n%2 == 0 }
				if len(reply.DownNodes) == down && !slices.ContainsFunc(reply.DownNodes, isUp) {
					told++
				}
			}
			if listed > maxListedPerSecond+down {
				t.Errorf("%d nodes were named in a second, want about %d at most", listed, maxListedPerSecond)
			}
			time.Sleep(time.Second)
		}
		if told != callers {
			t.Errorf("%d callers were told, want %d", told, callers)
		}
	})
}
