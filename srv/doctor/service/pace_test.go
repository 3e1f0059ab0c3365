package service

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/doctor/doctorpb"
	"missingos/srv/tree"
)

// A hollowCluster answers each call with answer, and records whom the service has called. It has no relays.
type hollowCluster struct {
	tree.Directory
	members []tree.Member
	answer  func(ctx context.Context, n dc.NodeID) error

	mu          sync.Mutex
	called      map[dc.NodeID]int
	busy, worst int // calls under way
}

func newHollowCluster(size int, answer func(context.Context, dc.NodeID) error) (*hollowCluster, *Service) {
	c := &hollowCluster{answer: answer, called: map[dc.NodeID]int{}}
	for i := range size {
		c.members = append(c.members, tree.Member{ID: dc.NodeID(i + 1), Name: fmt.Sprint("n", i+1)})
	}
	fanout := &tree.Fanout{Self: 1, OnNode: c.onNode, Members: c.Members}
	return c, &Service{Env: &tree.Env{Node: 1, Fanout: fanout, Directory: c}}
}

func (c *hollowCluster) Members() []tree.Member                 { return c.members }
func (c *hollowCluster) Member(n dc.NodeID) (tree.Member, bool) { return c.members[n-1], true }

func (c *hollowCluster) onNode(ctx context.Context, n dc.NodeID, call client.Call) error {
	c.mu.Lock()
	c.called[n]++
	c.busy++
	c.worst = max(c.worst, c.busy)
	c.mu.Unlock()
	defer func() { c.mu.Lock(); c.busy--; c.mu.Unlock() }()
	if err := c.answer(ctx, n); err != nil {
		return err
	}
	return call(ctx, hollowConn{node: n}, &dcpb.Header{})
}

type hollowConn struct {
	grpc.ClientConnInterface
	node dc.NodeID
}

func (c hollowConn) Invoke(_ context.Context, _ string, _, reply any, _ ...grpc.CallOption) error {
	if facts, ok := reply.(*doctorpb.Facts); ok {
		facts.Node = c.node.String()
	}
	return nil
}

// A report collects what ExamineAll sends.
type report struct {
	grpc.ServerStream
	ctx   context.Context
	facts []*doctorpb.Facts
}

func (r *report) Context() context.Context     { return r.ctx }
func (r *report) Send(f *doctorpb.Facts) error { r.facts = append(r.facts, f); return nil }

func TestFewNodesAreExaminedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, silent = 200, 7
		c, s := newHollowCluster(size, func(ctx context.Context, n dc.NodeID) error {
			if time.Sleep(time.Second / 2); n == silent {
				return dc.Unavailable
			}
			return nil
		})
		out := &report{ctx: t.Context()}
		if err := s.ExamineAll(nil, out); err != nil {
			t.Fatal(err)
		}
		if c.worst > minWave || len(c.called) != size || len(out.facts) != size {
			t.Fatalf("%d at once, %d in all, and %d reported", c.worst, len(c.called), len(out.facts))
		}
		if last := out.facts[minWave-1]; last.Node != "n7" || last.NoAnswer == "" {
			t.Errorf("the last of the first wave is %v", last)
		}
	})
}

func TestWavesRestAndEndInTimeAtAnySize(t *testing.T) {
	for _, c := range []struct {
		size       int
		each, want time.Duration
	}{
		{minWave, time.Second, time.Second},
		{minWave + 1, time.Second, 3 * time.Second},
		{20_000, time.Second / 2, (2*maxWaves - 1) * time.Second / 2},
		{200, nodeTimeout, wavesTimeout + nodeTimeout},
		{20_000, nodeTimeout, wavesTimeout + nodeTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			var examined atomic.Int64
			began := time.Now()
			inWaves(t.Context(), make([]tree.Member, c.size), func(wave []tree.Member) {
				examined.Add(int64(len(wave)))
				time.Sleep(c.each)
			})
			if took := time.Since(began); took != c.want || examined.Load() != int64(c.size) {
				t.Errorf("%d of %d nodes in waves of %v take %v, want %v", examined.Load(), c.size, c.each, took, c.want)
			}
		})
	}
}

func TestDaemonsThatShareAMachineAreExaminedInSmallWaves(t *testing.T) {
	for _, c := range []struct {
		address    string
		size, want int
	}{
		{"10.0.0.%d:7770", 200, minWave},
		{"10.0.0.1:%d", 200, minCrowdedWave},
		{"127.0.0.%d:7770", 200, minCrowdedWave},
		{"nat.example:%d", 6400, 6400 / maxCrowdedWaves},
	} {
		nodes := make([]tree.Member, c.size)
		for i := range nodes {
			nodes[i].Address = fmt.Sprintf(c.address, i+1)
		}
		if waves, _ := planWaves(nodes); len(waves[0]) != c.want {
			t.Errorf("%d nodes at %s come in waves of %d, want %d", c.size, c.address, len(waves[0]), c.want)
		}
	}
}

func TestAnInterruptedExaminationBeginsNoFurtherWave(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	waves := 0
	inWaves(ctx, make([]tree.Member, 200), func([]tree.Member) { waves++; cancel() })
	if waves != 1 {
		t.Errorf("%d waves have begun", waves)
	}
}

func TestMostPeersGetNoHandshakeUnlessTheirPortIsClosed(t *testing.T) {
	open, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	// The port of an established connection is taken, and refuses further ones.
	closed, err := net.Dial("tcp", open.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer closed.Close()
	const impostor, walled, elsewhere = 2, 3, 4 // the last listens at another address than the map says
	c, s := newHollowCluster(100, func(_ context.Context, n dc.NodeID) error {
		if n == impostor || n == walled {
			return dc.Unavailable
		}
		return nil
	})
	for i, m := range c.members {
		if c.members[i].Address = open.Addr().String(); m.ID == walled || m.ID == elsewhere {
			c.members[i].Address = closed.LocalAddr().String()
		}
	}
	missing := s.tryPeers(t.Context(), choosePeers(c.members, 1, maxPeers), choosePeers(c.members, 1, maxPortPeers))
	if got := tree.Names(missing); !slices.Equal(got, []string{"n2", "n3"}) {
		t.Errorf("it cannot reach %v", got)
	}
	if len(c.called) != maxPortPeers+2 {
		t.Errorf("it has called %d nodes", len(c.called))
	}
}
