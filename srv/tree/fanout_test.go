package tree

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// A fleet is many nodes in memory. Node 1 is the caller.
type fleet struct {
	members []Member
	servers map[dc.NodeID]*rpc.Local
	fanouts map[dc.NodeID]*Fanout
	silent  func(dc.NodeID) bool

	mu     sync.Mutex
	dialed map[dc.NodeID]bool // by node 1
}

// Every seventh node refuses, every eleventh is silent, and every thirteenth serves nothing, as an old version does.
func wantOf(n dc.NodeID) error {
	switch {
	case n%11 == 0:
		return dc.Unavailable
	case n%13 == 0:
		return dc.Unsupported
	case n%7 == 0:
		return dc.Denied
	}
	return nil
}

func newFleet(size int) *fleet {
	f := &fleet{
		servers: map[dc.NodeID]*rpc.Local{}, fanouts: map[dc.NodeID]*Fanout{}, dialed: map[dc.NodeID]bool{},
		silent: func(n dc.NodeID) bool { return wantOf(n) == dc.Unavailable },
	}
	for id := dc.NodeID(1); int(id) <= size; id++ {
		m := Member{ID: id, Name: id.String(), Version: "0.12.0", Down: f.silent(id)}
		c := client.New(client.Config{Node: id, Nodes: links{f, id}})
		f.servers[id] = rpc.NewLocal()
		f.fanouts[id] = &Fanout{Self: id, OnNode: c.OnNode, Members: func() []Member { return f.members }}
		if wantOf(id) == dc.Unsupported {
			m.Version = "0.11.0"
		} else {
			relay := NewRelay(f.fanouts[id])
			dcpb.RegisterRelayServer(f.servers[id], relay)
			dcpb.RegisterAttemptsServer(f.servers[id], service{node: id})
			dcpb.RegisterAttemptsServer(relay, service{})
		}
		f.members = append(f.members, m)
	}
	return f
}

// countDialed takes the lock, because the fan-out does not wait for calls that have timed out.
func (f *fleet) countDialed() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.dialed)
}

type links struct {
	*fleet
	from dc.NodeID
}

func (l links) Conn(to dc.NodeID) (grpc.ClientConnInterface, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.from == 1 {
		l.dialed[to] = true
	}
	if l.silent(to) {
		return blackHole{}, nil
	}
	return l.servers[to], nil
}

type blackHole struct{}

func (blackHole) Invoke(ctx context.Context, _ string, _, _ any, _ ...grpc.CallOption) error {
	<-ctx.Done()
	return ctx.Err()
}

func (b blackHole) NewStream(
	ctx context.Context, _ *grpc.StreamDesc, _ string, _ ...grpc.CallOption,
) (grpc.ClientStream, error) {
	return nil, b.Invoke(ctx, "", nil, nil)
}

// service lends the tests a unary and a streaming method.
type service struct {
	dcpb.UnimplementedAttemptsServer
	node dc.NodeID
}

func (s service) Look(_ context.Context, r *dcpb.AttemptsLookRequest) (*work.Sight, error) {
	if wantOf(s.node) != nil {
		return nil, dc.Errorf(dc.Denied, "look", "x", "not here")
	}
	return &work.Sight{Data: fmt.Appendf(nil, "%s %d %s", s.node, rpc.Principal(r.Header).UID, r.Look.Path)}, nil
}

// Exec sends three messages, a minute apart.
func (s service) Exec(_ *dcpb.AttemptsExecRequest, out grpc.ServerStreamingServer[work.ExecOutput]) error {
	if wantOf(s.node) != nil {
		return dc.Errorf(dc.Denied, "exec", "x", "not here")
	}
	for i := range 3 {
		if err := out.Send(&work.ExecOutput{Stdout: []byte{'a' + byte(i)}}); err != nil {
			return err
		}
		select {
		case <-out.Context().Done():
			return out.Context().Err()
		case <-time.After(time.Minute):
		}
	}
	return nil
}

var (
	lookCall = Call{
		Method: dcpb.Attempts_Look_FullMethodName, Request: &dcpb.AttemptsLookRequest{Look: &work.Look{Path: "p"}},
	}
	execCall = Call{Method: dcpb.Attempts_Exec_FullMethodName, Request: &dcpb.AttemptsExecRequest{}}
)

func forSmallAndLargeFleets(t *testing.T, test func(*testing.T, *fleet)) {
	for _, size := range []int{30, 2000} {
		t.Run(fmt.Sprint(size), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, newFleet(size)) }) })
	}
}

func TestGatherHasAnAnswerOrAReasonForEveryNode(t *testing.T) {
	forSmallAndLargeFleets(t, func(t *testing.T, f *fleet) {
		began := time.Now()
		ctx := dc.WithPrincipal(t.Context(), dc.Principal{UID: 1000, Node: 1})
		answers, missing := Gather[work.Sight](ctx, f.fanouts[1], lookCall)
		if took := time.Since(began); took != NodeTimeout || f.countDialed() > MaxDirect {
			t.Errorf("took %v and called %d nodes", took, f.countDialed())
		}
		for _, n := range f.members {
			if want := wantOf(n.ID); want != nil {
				if missing[0].Node.Name != n.Name || !errors.Is(missing[0].Err, want) {
					t.Fatalf("got %v, want %s with %v", missing[0], n.Name, want)
				}
				missing = missing[1:]
				continue
			}
			if got := string(answers[0].Reply.Data); answers[0].Node.Name != n.Name || got != n.Name+" 1000 p" {
				t.Fatalf("%s: got %q from %s", n.Name, got, answers[0].Node.Name)
			}
			answers = answers[1:]
		}
		if len(answers)+len(missing) > 0 {
			t.Errorf("too many: %v, %v", answers, missing)
		}
	})
}

func TestStreamsOutliveTheTimeoutAndEndOnce(t *testing.T) {
	forSmallAndLargeFleets(t, func(t *testing.T, f *fleet) {
		got, ends := map[dc.NodeID]string{}, map[dc.NodeID][]error{}
		err := Stream(dc.WithPrincipal(t.Context(), dc.System(1)), f.fanouts[1], execCall,
			func(n Member, m *work.ExecOutput) error { got[n.ID] += string(m.Stdout); return nil },
			func(n Member, err error) { ends[n.ID] = append(ends[n.ID], err) })
		if err != nil {
			t.Fatal(err)
		}
		for _, n := range f.members {
			want := wantOf(n.ID)
			if len(ends[n.ID]) != 1 || !errors.Is(ends[n.ID][0], want) || (got[n.ID] == "abc") != (want == nil) {
				t.Fatalf("%s: got %q and %v, want %v", n.Name, got[n.ID], ends[n.ID], want)
			}
		}
	})
}

func TestAnErrorOfTheReceiverEndsAllStreams(t *testing.T) {
	forSmallAndLargeFleets(t, func(t *testing.T, f *fleet) {
		began, enough, calls := time.Now(), errors.New("enough"), 0
		err := Stream(dc.WithPrincipal(t.Context(), dc.System(1)), f.fanouts[1], execCall,
			func(Member, *work.ExecOutput) error { calls++; return enough }, func(Member, error) {})
		if err != enough || calls != 1 || time.Since(began) != 0 {
			t.Errorf("got %v after %d calls and %v", err, calls, time.Since(began))
		}
	})
}

func TestANodeThatIsCutOffAnswersForItself(t *testing.T) {
	forSmallAndLargeFleets(t, func(t *testing.T, f *fleet) {
		f.silent = func(n dc.NodeID) bool { return n != 1 }
		began := time.Now()
		answers, missing := Gather[work.Sight](dc.WithPrincipal(t.Context(), dc.System(1)), f.fanouts[1], lookCall)
		if len(answers) != 1 || len(missing) != len(f.members)-1 {
			t.Errorf("got %d answers and %d missing", len(answers), len(missing))
		}
		if took := time.Since(began); took > NodeTimeout*3/2 || f.countDialed() > 2*MaxDirect {
			t.Errorf("took %v and called %d nodes", took, f.countDialed())
		}
	})
}

func TestAGroupWhoseRelaysFailIsAskedDirectly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(400)
		silent := []dc.NodeID{2, 3}
		f.silent = func(n dc.NodeID) bool { return slices.Contains(silent, n) }
		f.members[1].Version, f.members[2].Version = "0.13.0", "0.13.0" // so that they are tried first
		answers, _ := Gather[work.Sight](dc.WithPrincipal(t.Context(), dc.System(1)), f.fanouts[1], lookCall)
		if answers[1].Node.ID != 4 {
			t.Errorf("the second answer is from %s, want n4", answers[1].Node.Name)
		}
	})
}

func TestAPartOfALargeClusterCanBeAskedThroughRelays(t *testing.T) {
	for _, size := range []int{1, 100} { // the first is this node alone
		synctest.Test(t, func(t *testing.T) {
			f, call := newFleet(400), lookCall
			call.Nodes, call.Relayed = f.members[:size], true
			answers, missing := Gather[work.Sight](dc.WithPrincipal(t.Context(), dc.System(1)), f.fanouts[1], call)
			if len(answers)+len(missing) != size || f.countDialed() > 1+size/2 {
				t.Errorf("%d answers and %d missing, by calling %d nodes", len(answers), len(missing), f.countDialed())
			}
		})
	}
}

func TestARelayForwardsOnlyToServicesOfTrees(t *testing.T) {
	relay := dcpb.NewRelayClient(newFleet(2).servers[1])
	h := &dcpb.Header{Principal: rpc.PrincipalHeader(dc.System(2))}
	for _, tc := range []struct {
		req  *dcpb.RelayRequest
		want error
	}{
		{&dcpb.RelayRequest{Header: h, Method: dcpb.Meta_Heartbeat_FullMethodName, Nodes: []uint64{1}}, dc.Unsupported},
		{&dcpb.RelayRequest{Header: h, Method: dcpb.Relay_Forward_FullMethodName, Nodes: []uint64{1}}, dc.Unsupported},
		{&dcpb.RelayRequest{Header: h, Method: "nonsense", Nodes: []uint64{1}}, dc.Unsupported},
		{&dcpb.RelayRequest{Header: h, Method: lookCall.Method}, dc.Invalid},
		{&dcpb.RelayRequest{Header: h, Method: lookCall.Method, Nodes: []uint64{1}, Request: []byte{0xff}}, dc.Invalid},
		{&dcpb.RelayRequest{Method: lookCall.Method, Nodes: []uint64{1}}, dc.Denied},
	} {
		s, err := relay.Forward(t.Context(), tc.req)
		if err == nil {
			_, err = s.Recv()
		}
		if !errors.Is(err, tc.want) {
			t.Errorf("%v: got %v, want %v", tc.req, err, tc.want)
		}
	}
}

func TestWorkersAreNoRelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(400)
		f.silent = func(dc.NodeID) bool { return false }
		for i := range f.members {
			f.members[i].Worker = i == 0 || i > 3
		}
		answers, missing := Gather[work.Sight](dc.WithPrincipal(t.Context(), dc.System(1)), f.fanouts[1], lookCall)
		if len(answers)+len(missing) != 400 || f.countDialed() > 4 {
			t.Errorf("%d answers and %d missing through %d nodes, want all through itself and the 3 members",
				len(answers), len(missing), f.countDialed())
		}
		for _, m := range missing {
			if wantOf(m.Node.ID) == nil {
				t.Errorf("%s is missing: %v", m.Node.Name, m.Err)
			}
		}
	})
}
