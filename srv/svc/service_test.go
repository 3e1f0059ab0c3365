package svc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// rig is a leader without jobs, and nodes that reach it in process.
type rig struct {
	*testing.T
	service *Service
	local   *rpc.Local
	running sync.WaitGroup
	resign  context.CancelFunc
}

func withRig(t *testing.T, test func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{T: t, local: rpc.NewLocal(), service: New(Config{
			Node: func(n dc.NodeID) (string, string, bool) {
				return n.String(), fmt.Sprintf("192.0.2.%d:1", n), true
			},
			Permit: func(context.Context, dc.NodeID, dc.Principal, string) error { return nil },
		})}
		r.service.Register(r.local)
		t.Cleanup(r.running.Wait)
		r.elect()
		test(r)
	})
}

func (r *rig) elect() {
	var ctx context.Context
	ctx, r.resign = context.WithCancel(r.Context())
	r.running.Go(func() { r.service.Lead(ctx, noJobs{}) })
	synctest.Wait()
}

type noJobs struct{}

func (noJobs) Changed() <-chan struct{}                            { return nil }
func (noJobs) Changes(context.Context) ([]*dcpb.SvcService, error) { return nil, nil }
func (noJobs) Has(string) bool                                     { return false }

// testNode implements Cluster.
type testNode struct {
	*Registrar
	rig    *rig
	id     dc.NodeID
	cutOff atomic.Bool
	denied atomic.Bool
	calls  atomic.Int64
}

func (r *rig) node(id dc.NodeID) *testNode { return r.successor(id, nil) }

func (r *rig) successor(id dc.NodeID, left *handover.State) *testNode {
	n := &testNode{rig: r, id: id}
	n.Registrar = NewRegistrar(RegistrarConfig{
		Node: id, Cluster: n, Log: slog.New(slog.DiscardHandler),
		Authorize: func(dc.Principal, dc.Verb, string) error {
			if n.denied.Load() {
				return dc.Errorf(dc.Denied, "", "", "logged out")
			}
			return nil
		},
	})
	n.Resume(left)
	r.running.Go(func() { n.Run(r.Context()) })
	return n
}

func (n *testNode) Group(string) (dc.GroupID, error) { return 1, nil }

func (n *testNode) Stream(ctx context.Context, g dc.GroupID, call client.Call) error {
	return n.Query(ctx, g, call)
}

func (n *testNode) Query(ctx context.Context, _ dc.GroupID, call client.Call) error {
	if n.calls.Add(1); n.cutOff.Load() {
		return dc.Errorf(dc.Unavailable, "", "", "cut off")
	}
	return call(ctx, n.rig.local, &dcpb.Header{Principal: rpc.PrincipalHeader(dc.System(n.id))})
}

func (n *testNode) register(uid uint32, name string, port uint32) (func(), error) {
	return n.Register(dc.WithPrincipal(n.rig.Context(), dc.Principal{UID: uid, Node: n.id}), name, port)
}

func (n *testNode) mustRegister(uid uint32, name string, port uint32) func() {
	n.rig.Helper()
	end, err := n.register(uid, name, port)
	if err != nil {
		n.rig.Fatal(err)
	}
	return end
}

func (n *testNode) cache(all bool) *Cache {
	c := NewCache(n, all)
	n.rig.running.Go(func() { c.Run(n.rig.Context()) })
	return c
}

func (r *rig) shows(c *Cache, name, want string) {
	r.Helper()
	time.Sleep(time.Second)
	s, err := c.Lookup(r.Context(), name)
	var addresses []string
	for _, e := range s.GetEndpoints() {
		addresses = append(addresses, e.Address)
	}
	if got := strings.Join(addresses, " "); err != nil || got != want || s.Gone != (want == "") {
		r.Fatalf("%s: got %v, %v; want %q", name, s, err, want)
	}
}

func TestARegistrationEndsWithItsDescriptorItsLoginOrItsNode(t *testing.T) {
	for _, all := range []bool{false, true} {
		withRig(t, func(r *rig) {
			a, b, c := r.node(1), r.node(2), r.node(3)
			cache := r.node(4).cache(all)
			r.shows(cache, "db", "")
			end := a.mustRegister(7, "db", 1)
			b.mustRegister(7, "db", 2)
			c.mustRegister(7, "db", 3)
			time.Sleep(3 * registrationTTL)
			r.shows(cache, "db", "192.0.2.1:1 192.0.2.2:2 192.0.2.3:3")
			end()
			r.shows(cache, "db", "192.0.2.2:2 192.0.2.3:3")
			b.denied.Store(true)
			time.Sleep(announceEvery)
			r.shows(cache, "db", "192.0.2.3:3")
			c.cutOff.Store(true)
			time.Sleep(registrationTTL)
			r.shows(cache, "db", "")
			c.cutOff.Store(false)
			time.Sleep(announceEvery)
			r.shows(cache, "db", "192.0.2.3:3")
		})
	}
}

func TestANameBelongsToItsFirstUserUntilItEnds(t *testing.T) {
	withRig(t, func(r *rig) {
		a, b := r.node(1), r.node(2)
		end := a.mustRegister(7, "db", 1)
		r.resign()
		r.elect() // the new leader has not heard from node 1 yet
		for _, n := range []*testNode{b, a} {
			if _, err := n.register(8, "db", 2); !errors.Is(err, dc.Exists) {
				r.Fatalf("got %v; want Exists", err)
			}
		}
		end()
		a.mustRegister(8, "db", 2)
		r.shows(b.cache(false), "db", "192.0.2.1:2")
	})
}

func TestSubscribersSeeNoGapWhenTheLeaderChanges(t *testing.T) {
	withRig(t, func(r *rig) {
		r.node(1).mustRegister(7, "db", 1)
		cache := r.node(2).cache(false)
		var told atomic.Int64
		r.running.Go(func() { cache.Subscribe(r.Context(), "db", func(*dcpb.SvcService) { told.Add(1) }) })
		r.shows(cache, "db", "192.0.2.1:1")
		r.resign()
		time.Sleep(time.Hour)
		r.shows(cache, "db", "192.0.2.1:1")
		r.elect()
		time.Sleep(2 * settleTime)
		if told.Load() != 1 {
			r.Fatalf("the subscriber was told %d times; want once", told.Load())
		}
	})
}

func TestANodeThatNeedsNothingCallsNobody(t *testing.T) {
	withRig(t, func(r *rig) {
		n := r.node(1)
		n.mustRegister(7, "db", 1)()
		r.shows(n.cache(false), "db", "")
		time.Sleep(3 * forgetAfter)
		before := n.calls.Load()
		if time.Sleep(time.Hour); n.calls.Load() != before || r.service.current.Load().hasWatchers() {
			r.Fatalf("%d calls in an idle hour, or a stream is left", n.calls.Load()-before)
		}
	})
}

func TestANewRegistrationDoesNotHoldUpTheNodesOthersAtANewLeader(t *testing.T) {
	withRig(t, func(r *rig) {
		n := r.node(1)
		n.mustRegister(7, "db", 1)
		synctest.Wait() // until the node has repeated its list, and waits for the next time
		r.resign()
		r.elect()
		r.running.Go(func() { _, _ = n.register(7, "web", 2) })
		time.Sleep(settleTime - time.Millisecond)
		if got := r.service.current.Load().endpoints("db"); len(got) != 1 {
			r.Fatalf("just before its first answer the leader has %v; want one endpoint", got)
		}
		time.Sleep(time.Second)
	})
}
