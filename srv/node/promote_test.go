package node

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/consensus"
	"missingos/consensus/logstore"
	"missingos/consensus/logstore/simdisk"
	"missingos/consensus/transport"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/rpc"
)

// A laggard is a state machine without a state that, if it has goOn, applies nothing until that is closed.
type laggard struct {
	consensus.StateMachine // nobody gets so far behind as to need snapshots
	applied                atomic.Uint64
	starved                atomic.Bool // its node tells its progress, and gets nothing
	goOn                   chan struct{}
}

func (l *laggard) Apply(entries []consensus.Entry) (out [][]consensus.Result) {
	for _, e := range entries {
		if l.goOn != nil {
			<-l.goOn
		}
		l.applied.Store(uint64(e.Index))
		out = append(out, make([]consensus.Result, len(e.Commands)))
	}
	return out
}

func (l *laggard) Applied() dc.Index { return dc.Index(l.applied.Load()) }
func (*laggard) Clock() int64        { return 0 }
func (*laggard) Checkpoint() error   { return nil }
func (*laggard) Advances() bool      { return true }

// A wire leads to a node.
type wire struct {
	*rpc.Local
	to *laggard
}

func (w wire) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	if w.to.starved.Load() && method != transport.Raft_Progress_FullMethodName {
		return dc.Errorf(dc.Unavailable, "send", "", "the message is lost")
	}
	return w.Local.Invoke(ctx, method, args, reply, opts...)
}

// pair opens a group that node 1 leads alone, and node 2's replica, which waits to be added.
func pair(t *testing.T, second *laggard) *consensus.Group {
	wires := map[dc.NodeID]wire{1: {rpc.NewLocal(), &laggard{}}, 2: {rpc.NewLocal(), second}}
	open := func(n dc.NodeID, bootstrap ...dc.NodeID) *consensus.Group {
		fatal := func(err error) { t.Errorf("node %s: %v", n, err) }
		log, err := logstore.OpenShared(logstore.SharedConfig{FS: simdisk.New(), SegmentBytes: 64 * dc.KiB, Fatal: fatal})
		if err != nil {
			t.Fatal(err)
		}
		host := consensus.NewHost(consensus.HostConfig{
			Node: n, Fatal: fatal,
			OpenLog: func(cfg logstore.Config) (logstore.Store, error) { return log.Open(cfg.Group), nil },
			Dial: func(to dc.NodeID) (grpc.ClientConnInterface, error) {
				if w, ok := wires[to]; ok {
					return w, nil
				}
				return nil, dc.Errorf(dc.Unavailable, "dial", to.String(), "there is no such node")
			},
		})
		host.Register(wires[n].Local)
		g, err := host.Open(consensus.GroupConfig{ID: 7, Dir: t.TempDir(), Machine: wires[n].to, Bootstrap: bootstrap})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _, _ = host.Close(context.Background()), log.Close() })
		return g
	}
	open(2)
	g := open(1, 1)
	time.Sleep(time.Minute)
	return g
}

func TestANonVoterThatLagsIsNotPromoted(t *testing.T) {
	for name, tt := range map[string]struct {
		entries int
		starved bool
	}{
		"it applies nothing of many entries": {entries: promoteLag + 1},
		"it receives nothing of a few":       {entries: 1, starved: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				second := &laggard{goOn: make(chan struct{})}
				catchUp := sync.OnceFunc(func() { second.starved.Store(false); close(second.goOn) })
				defer catchUp()
				second.starved.Store(tt.starved)
				g := pair(t, second)
				promoted := func() bool {
					time.Sleep(20 * time.Second)
					c := &membership{self: 1, log: slog.New(slog.DiscardHandler)}
					if err := c.promote(t.Context(), &member{group: g}, g.Status(), []dc.NodeID{2}); err != nil {
						t.Fatal(err)
					}
					return slices.Contains(g.Status().Members, consensus.Member{Node: 2, Voter: true})
				}
				if err := g.AddNonVoter(t.Context(), 2, g.Status().ConfIndex); err != nil {
					t.Fatal(err)
				}
				for range tt.entries {
					if _, err := g.Propose(t.Context(), []byte("x")); err != nil {
						t.Fatal(err)
					}
				}
				if promoted() {
					t.Fatal("it votes")
				}
				if catchUp(); !promoted() {
					t.Fatal("it has caught up and does not vote")
				}
			})
		})
	}
}

func TestAChangeOfMembersIsRefusedAfterAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := pair(t, &laggard{})
		if err := g.AddNonVoter(t.Context(), 2, g.Status().ConfIndex); err != nil {
			t.Fatal(err)
		}
		seen := g.Status().ConfIndex
		if err := g.Remove(t.Context(), 2, seen); err != nil {
			t.Fatal(err)
		}
		if err := g.Promote(t.Context(), 2, seen); err == nil {
			t.Errorf("a node that was removed meanwhile is promoted: %v", g.Status().Members)
		}
	})
}

// A replica that pulls a snapshot is empty for as long as that takes.
func TestANonVoterThatStaysEmptyIsAddedAgainOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		second := &laggard{}
		second.starved.Store(true)
		m := &member{group: pair(t, second)}
		if err := m.group.AddNonVoter(t.Context(), 2, m.group.Status().ConfIndex); err != nil {
			t.Fatal(err)
		}
		added := m.group.Status().LastIndex
		c := &membership{self: 1, log: slog.New(slog.DiscardHandler)}
		for range 10 {
			time.Sleep(reconcileEvery)
			if err := c.promote(t.Context(), m, m.group.Status(), []dc.NodeID{2}); err != nil {
				t.Fatal(err)
			}
		}
		if got := m.group.Status().LastIndex - added; got != 1 {
			t.Errorf("%d entries more, want 1", got)
		}
	})
}

// Meta's leader has the replica destroyed that a leader does not name, and the next leader may need its vote.
func TestANodeIsReportedAsAMemberUntilItsRemovalIsCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		second := &laggard{}
		g := pair(t, second)
		if err := errors.Join(g.AddNonVoter(t.Context(), 3, 0), g.Promote(t.Context(), 2, 0)); err != nil {
			t.Fatal(err)
		}
		second.starved.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if err := g.Remove(ctx, 3, 0); err == nil {
			t.Fatal("it was committed without a majority")
		}
		if got := reportedMembers(g.Status()); len(got) != 3 {
			t.Errorf("before it is committed: %v", got)
		}
		second.starved.Store(false)
		time.Sleep(10 * time.Second)
		if got := reportedMembers(g.Status()); len(got) != 2 {
			t.Errorf("afterwards: %v", got)
		}
	})
}

// Meta's leader takes a leader's word for who the members are, and one that is not ready names none.
func TestALeaderIsNotReportedBeforeItIsReady(t *testing.T) {
	for _, c := range []struct {
		status consensus.Status
		want   dc.NodeID
	}{
		{consensus.Status{Leader: 1}, 0},
		{consensus.Status{Leader: 1, Leading: true}, 1},
		{consensus.Status{Leader: 2}, 2},
	} {
		if got := reportedLeader(c.status, 1); got != c.want {
			t.Errorf("node 1 with %+v reports leader %d, want %d", c.status, got, c.want)
		}
	}
}

// The order may have been on its way while a recovery made the replica the only voter.
func TestTheOnlyVoterIsNotDestroyedAtMetasOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const g = dc.GroupID(7)
		quiet := slog.New(slog.DiscardHandler)
		elsewhere := &dcpb.MetaMap{Groups: []*dcpb.MetaMapGroup{{Id: uint64(g), Nodes: []uint64{2, 3, 4}}}}
		m := &member{id: g, group: pair(t, &laggard{})}
		n := &Node{
			id: &pki.Identity{Node: 1}, log: quiet, directory: newDirectory(1, t.TempDir(), elsewhere, quiet),
			replicas: &replicas{self: 1, log: quiet, open: map[dc.GroupID]*member{g: m}},
		}
		n.dropReplicas(t.Context(), []uint64{uint64(g)})
		if _, open := n.replicas.member(g); !open {
			t.Error("the replica was destroyed")
		}
	})
}
