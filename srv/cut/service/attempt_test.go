package service

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

// A fakeCluster has three nodes, of which node n leads group n. Group 1 is meta.
type fakeCluster struct {
	members []tree.Member
	// before is called ahead of each call, and can delay or fail it.
	before func(ctx context.Context, call nodeCall) error
	// resumed can change a node's answer to Resume.
	resumed func(call nodeCall, reply *cutpb.ResumeReply)

	mu    sync.Mutex
	calls []nodeCall // in the order in which they took effect
}

type nodeCall struct {
	method  string // Open, Pause, Resume, Abandon or Hold
	node    dc.NodeID
	attempt uint32
}

func newFakeCluster() *fakeCluster {
	c := &fakeCluster{
		before:  func(context.Context, nodeCall) error { return nil },
		resumed: func(nodeCall, *cutpb.ResumeReply) {},
	}
	for id := dc.NodeID(1); id <= 3; id++ {
		c.members = append(c.members, tree.Member{ID: id, Name: id.String()})
	}
	return c
}

func (c *fakeCluster) makeCut(t *testing.T) (*openCut, error) {
	onNode := func(ctx context.Context, n dc.NodeID, call client.Call) error {
		local := rpc.NewLocal()
		cutpb.RegisterMemberServer(local, fakeMember{cluster: c, node: n})
		return call(ctx, local, root)
	}
	env := &tree.Env{
		Node: 1, Now: time.Now, Log: slog.New(slog.DiscardHandler),
		Fanout: &tree.Fanout{Self: 1, OnNode: onNode, Members: func() []tree.Member { return c.members }},
		Map: func() *dcpb.MetaMap {
			return &dcpb.MetaMap{Groups: []*dcpb.MetaMapGroup{{Id: 2, Name: "g2"}, {Id: 3, Name: "g3"}}}
		},
	}
	defer synctest.Wait() // for the calls that have timed out
	return NewCoordinator(env, nil).makeCut(t.Context(), 1)
}

func (c *fakeCluster) serve(ctx context.Context, call nodeCall) error {
	if err := c.before(ctx, call); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls = append(c.calls, call)
	return nil
}

// methods lists the calls of an attempt, without their nodes.
func (c *fakeCluster) methods(attempt uint32) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	var methods []string
	for _, call := range c.calls {
		if call.attempt == attempt {
			methods = append(methods, call.method)
		}
	}
	return strings.Join(slices.Compact(methods), " ")
}

type fakeMember struct {
	cutpb.UnimplementedMemberServer
	cluster *fakeCluster
	node    dc.NodeID
}

func (m fakeMember) Open(ctx context.Context, req *cutpb.CutRequest) (*cutpb.OpenReply, error) {
	reply := &cutpb.OpenReply{}
	if m.node <= 3 {
		reply.Leads = []uint64{uint64(m.node)}
	}
	return reply, m.cluster.serve(ctx, nodeCall{"Open", m.node, req.Attempt})
}

func (m fakeMember) Pause(ctx context.Context, req *cutpb.CutRequest) (*cutpb.Empty, error) {
	return &cutpb.Empty{}, m.cluster.serve(ctx, nodeCall{"Pause", m.node, req.Attempt})
}

// Resume gives the number of the attempt as the marker's index.
func (m fakeMember) Resume(ctx context.Context, req *cutpb.ResumeRequest) (*cutpb.ResumeReply, error) {
	if req.Abandon {
		return &cutpb.ResumeReply{}, m.cluster.serve(ctx, nodeCall{"Abandon", m.node, req.Attempt})
	}
	call := nodeCall{"Resume", m.node, req.Attempt}
	reply := &cutpb.ResumeReply{Marked: []*cutpb.Group{{Id: uint64(m.node), Index: uint64(req.Attempt)}}}
	if m.node == 1 {
		reply.Listed = []*cutpb.Group{{Id: 1, Name: "meta"}, {Id: 2, Name: "g2"}, {Id: 3, Name: "g3"}}
		reply.Secret = []byte("secret")
	}
	m.cluster.resumed(call, reply)
	return reply, m.cluster.serve(ctx, call)
}

func (m fakeMember) Hold(ctx context.Context, req *cutpb.HoldRequest) (*cutpb.HoldReply, error) {
	return &cutpb.HoldReply{}, m.cluster.serve(ctx, nodeCall{"Hold", m.node, req.Attempt})
}

func hang(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

// wantCut checks that a cut has so many groups, all from one attempt.
func wantCut(t *testing.T, c *fakeCluster, groups int, attempt uint64) {
	t.Helper()
	cut, err := c.makeCut(t)
	if err != nil {
		t.Fatal(err)
	}
	ofAnother := func(g *cutpb.Group) bool { return g.Index != attempt }
	if len(cut.Groups) != groups || slices.ContainsFunc(cut.Groups, ofAnother) {
		t.Errorf("got %v, want %d groups of attempt %d", cut.Groups, groups, attempt)
	}
}

func TestNoLeaderResumesBeforeTheSlowestHasPaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster()
		c.before = func(_ context.Context, call nodeCall) error {
			if call.node == 3 {
				time.Sleep(pauseTimeout / 2)
			}
			return nil
		}
		wantCut(t, c, 3, 1)
		if got, want := c.methods(1), "Open Pause Resume Hold"; got != want {
			t.Errorf("got the calls %q, want %q", got, want)
		}
	})
}

func TestAnAttemptIsAbandonedIfALeaderDoesNotPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster()
		c.before = func(ctx context.Context, call nodeCall) error {
			if call == (nodeCall{"Pause", 3, 1}) {
				return hang(ctx)
			}
			return nil
		}
		wantCut(t, c, 3, 2)
		if got, want := c.methods(1), "Open Pause Abandon"; got != want {
			t.Errorf("got the calls %q, want %q", got, want)
		}
	})
}

func TestACutWaitsForAGroupThatIsCreatedMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster()
		c.resumed = func(call nodeCall, reply *cutpb.ResumeReply) {
			if call.node == 1 {
				reply.Listed = append(reply.Listed, &cutpb.Group{Id: 4, Name: "g4"})
			}
			if call.node == 2 && call.attempt >= 3 { // it has been elected
				reply.Marked = append(reply.Marked, &cutpb.Group{Id: 4, Index: uint64(call.attempt)})
			}
		}
		wantCut(t, c, 4, 3)
	})
}

func TestMarkersOfDifferentAttemptsMakeNoCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster()
		c.resumed = func(call nodeCall, reply *cutpb.ResumeReply) {
			if call.node == dc.NodeID(2+call.attempt%2) {
				reply.Marked, reply.Failed = nil, map[uint64]string{uint64(call.node): "an election"}
			}
		}
		_, err := c.makeCut(t)
		if !errors.Is(err, dc.Unavailable) || !strings.Contains(err.Error(), "did not commit its marker: an election") {
			t.Errorf("got %v", err)
		}
	})
}

func TestNoWriteIsPausedForACutThatCannotSucceed(t *testing.T) {
	for kind, want := range map[dc.Kind]string{
		dc.Unsupported: "node n3 runs a version before 0.12",
		dc.Unavailable: "group g3 has no leader; no answer from n3",
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newFakeCluster()
			c.before = func(_ context.Context, call nodeCall) error {
				if call.method != "Open" {
					t.Errorf("%v: got the call %v", kind, call)
				} else if call.node == 3 {
					return dc.Errorf(kind, "", "", "refused")
				}
				return nil
			}
			if _, err := c.makeCut(t); !errors.Is(err, kind) || !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
}

func TestACutWaitsForASilentNodeUnlessItIsKnownToBeDown(t *testing.T) {
	for _, down := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c, began := newFakeCluster(), time.Now()
			c.members = append(c.members, tree.Member{ID: 4, Name: "n4", Down: down})
			c.before = func(ctx context.Context, call nodeCall) error {
				if call.node == 4 {
					return hang(ctx)
				}
				return nil
			}
			if _, err := c.makeCut(t); err != nil || (time.Since(began) < silentWait) != down {
				t.Errorf("down=%v: got %v after %v", down, err, time.Since(began))
			}
		})
	}
}
