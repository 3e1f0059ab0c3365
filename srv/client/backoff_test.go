package client

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// anyNode is a fakeCluster for concurrent calls.
type anyNode struct{ fakeCluster }

func (*anyNode) Conn(n dc.NodeID) (grpc.ClientConnInterface, error) { return fakeConn{node: n}, nil }

func TestManyCallsDoNotFloodAGroupWithoutALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const callers, replicas, outage = 5000, 3, 5 * time.Second
		nodes := &anyNode{}
		c := New(Config{Node: 1, Nodes: nodes, Directory: nodes})
		elected := time.Now().Add(outage)
		var refused atomic.Int64
		call := func(context.Context, grpc.ClientConnInterface, *dcpb.Header) error {
			if time.Now().Before(elected) {
				refused.Add(1)
				return notLeader(0)
			}
			return nil
		}
		var all sync.WaitGroup
		for range callers {
			all.Go(func() {
				if err := c.Query(t.Context(), 7, call); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		if n := refused.Load(); n > 2*callers*replicas {
			t.Errorf("%d calls made %d attempts while the group had no leader", callers, n)
		}
		if late := time.Since(elected); late > 3*maxBackoff {
			t.Errorf("the last call ended %v of virtual time after the election", late)
		}
	})
}

func TestCallsSlowDownInALongOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const replicas = 3
		nodes := &anyNode{}
		c := New(Config{Node: 1, Nodes: nodes, Directory: nodes})
		// attemptsIn repeats calls with a short deadline, as heartbeats do.
		attemptsIn := func(d time.Duration) (rounds int) {
			attempts := 0
			for range d / (2 * time.Second) {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				_ = c.Query(ctx, 7, func(context.Context, grpc.ClientConnInterface, *dcpb.Header) error {
					attempts++
					return notLeader(0)
				})
				cancel()
			}
			return attempts / replicas
		}
		for range 2 {
			early, late := attemptsIn(longOutage), attemptsIn(longOutage)
			if early < 40 || late > 25 {
				t.Errorf("%d rounds of attempts in the first %v, and %d in the next", early, longOutage, late)
			}
			time.Sleep(time.Minute) // the group may have had a leader meanwhile
		}
	})
}
