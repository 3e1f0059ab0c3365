package svc

import (
	"context"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// A follower is a second replica, which reaches that of the rig.
type follower struct {
	*testNode
	local *rpc.Local
}

func (r *rig) follower() follower {
	f := follower{r.node(9), rpc.NewLocal()}
	s := New(r.service.cfg)
	s.Register(f.local)
	r.running.Go(func() { s.Relay(r.Context(), f.id, f, nil) })
	return f
}

// A detour is the cluster for a node that reaches only the follower.
type detour struct {
	*testNode
	to follower
}

func (d detour) OnNode(ctx context.Context, _ dc.NodeID, call client.Call) error {
	return call(ctx, d.to.local, &dcpb.Header{Principal: rpc.PrincipalHeader(dc.System(d.id))})
}

// stopBeside stops a node whose list reaches only f.
func (r *rig) stopBeside(f follower, n *testNode) (left *handover.State, settle func()) {
	n.cutOff.Store(true)
	last := NewRegistrar(n.cfg)
	last.cfg.Cluster, last.entries = detour{n, f}, n.list()
	left, settle = handover.New()
	must(r, last.Suspend(r.Context(), left))
	return left, settle
}

func TestRegistrationsOutliveARestartUnderALeaderThatWasNotTold(t *testing.T) {
	for name, isElected := range map[string]bool{"a new leader": true, "the same leader": false} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(r *rig) {
				f, a, cache := r.follower(), r.node(1), r.node(2).cache(true)
				a.mustRegister(7, "db", 1)
				r.shows(cache, "db", "192.0.2.1:1")
				f.cutOff.Store(true)
				r.stopBeside(f, a)
				stopped := time.Now()
				time.Sleep(4100 * time.Millisecond)
				if isElected {
					r.resign()
					time.Sleep(time.Millisecond)
					r.elect()
				}
				f.cutOff.Store(false)
				for time.Since(stopped) < dc.RestartHold-2*time.Second {
					r.shows(cache, "db", "192.0.2.1:1")
				}
				time.Sleep(2 * time.Second)
				r.shows(cache, "db", "")
				calls := f.calls.Load()
				time.Sleep(time.Minute)
				if f.calls.Load() != calls {
					t.Error("a list is relayed after its end")
				}
			})
		})
	}
}

func TestARelayedListDoesNotBringBackWhatTheNextDaemonHasEnded(t *testing.T) {
	withRig(t, func(r *rig) {
		f, a, cache := r.follower(), r.node(1), r.node(2).cache(true)
		a.mustRegister(7, "db", 1)
		left, settle := r.stopBeside(f, a)
		r.successor(1, left) // the follower does not hear of it
		settle()
		r.shows(cache, "db", "")
		r.resign()
		time.Sleep(time.Millisecond)
		r.elect()
		for range 40 {
			r.shows(cache, "db", "")
		}
	})
}
