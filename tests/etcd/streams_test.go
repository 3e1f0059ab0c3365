package etcd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"golang.org/x/sync/errgroup"
)

func TestLeasesAndWatches(t *testing.T) {
	c := start(t)
	for _, test := range []struct {
		name string
		run  func(*testing.T, *clientv3.Client)
	}{
		{"LockAndElectionServices", queuesAnswerAsEtcds},
		{"LeaseRequests", leaseRequests},
		{"WatchRequests", watchRequests},
		{"Fragments", watchFragments},
		{"SlowWatcher", slowWatcher},
		{"ManyWatches", manyWatches},
		{"Mutex", mutexExcludes},
		{"Election", electionFailsOver},
		{"LargePrefixes", deleteLargePrefixes},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(t, connect(t, c.endpoints...)) })
	}
	t.Run("LeadersDie", func(t *testing.T) { watchWhileLeadersDie(t, c) })
	t.Run("Policy", func(t *testing.T) { watchUnderPolicy(t, c) })
	t.Run("RequireLeader", func(t *testing.T) { requireLeader(t, c) })
}

func leaseRequests(t *testing.T, cl *clientv3.Client) {
	ctx := soon(t)
	if _, err := cl.Grant(ctx, clientv3.MaxLeaseTTL+1); !errors.Is(err, rpctypes.ErrLeaseTTLTooLarge) {
		t.Errorf("got %v for too long a lease", err)
	}
	lease, err := cl.Grant(ctx, 600)
	must(t, err)
	_, err = cl.Put(ctx, "leased/a", "", clientv3.WithLease(lease.ID))
	must(t, err)
	renewed, err := cl.KeepAliveOnce(ctx, lease.ID)
	must(t, err)
	left, err := cl.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
	must(t, err)
	if renewed.TTL != 600 || left.GrantedTTL != 600 || left.TTL <= 0 || fmt.Sprintf("%s", left.Keys) != "[leased/a]" {
		t.Errorf("got %+v and %+v", renewed, left)
	}
	all, err := cl.Leases(ctx)
	if must(t, err); !slices.Contains(all.Leases, clientv3.LeaseStatus{ID: lease.ID}) {
		t.Errorf("%v lacks the lease %d", all.Leases, lease.ID)
	}
	_, err = cl.Revoke(ctx, lease.ID)
	must(t, err)
	got, err := cl.Get(ctx, "leased/a")
	must(t, err)
	left, err = cl.TimeToLive(ctx, lease.ID)
	if must(t, err); got.Count != 0 || left.TTL != -1 {
		t.Errorf("got %v and %+v after the revocation", got.Kvs, left)
	}
	_, revokeErr := cl.Revoke(ctx, lease.ID)
	_, renewErr := cl.KeepAliveOnce(ctx, lease.ID)
	if !errors.Is(revokeErr, rpctypes.ErrLeaseNotFound) || !errors.Is(renewErr, rpctypes.ErrLeaseNotFound) {
		t.Errorf("got %v and %v for a lease that is gone", revokeErr, renewErr)
	}
}

func newSession(t *testing.T, cl *clientv3.Client, seconds int) *concurrency.Session {
	t.Helper()
	s, err := concurrency.NewSession(cl, concurrency.WithTTL(seconds))
	must(t, err)
	t.Cleanup(s.Orphan)
	return s
}

func mutexExcludes(t *testing.T, cl *clientv3.Client) {
	ctx := soon(t)
	var holders atomic.Int32
	var all errgroup.Group
	for range 5 {
		m := concurrency.NewMutex(newSession(t, cl, 600), "mutex")
		all.Go(func() error {
			for range 10 {
				if err := m.Lock(ctx); err != nil {
					return err
				}
				if n := holders.Add(1); n != 1 {
					return fmt.Errorf("%d hold the mutex", n)
				}
				_, err := cl.Put(ctx, "guarded", "")
				holders.Add(-1)
				if err = errors.Join(err, m.Unlock(ctx)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	must(t, all.Wait())
}

func electionFailsOver(t *testing.T, cl *clientv3.Client) {
	ctx := soon(t)
	var silent *concurrency.Session
	for err := rpctypes.ErrLeaseNotFound; err != nil; { // a busy machine may let so short a lease run out
		if !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			t.Fatal(err)
		}
		silent = newSession(t, cl, 3)
		err = concurrency.NewElection(silent, "election").Campaign(ctx, "first")
	}
	silent.Orphan() // it stops renewing
	second := concurrency.NewElection(newSession(t, cl, 600), "election")
	must(t, second.Campaign(ctx, "second"))
	left, err := cl.TimeToLive(ctx, silent.Lease())
	if must(t, err); left.TTL != -1 {
		t.Errorf("the second leads while the first has %d s left", left.TTL)
	}
	third := concurrency.NewElection(newSession(t, cl, 600), "election")
	won := make(chan error, 1)
	go func() { won <- third.Campaign(ctx, "third") }()
	must(t, second.Resign(ctx))
	must(t, <-won)
	leader, err := second.Leader(ctx)
	if must(t, err); string(leader.Kvs[0].Value) != "third" {
		t.Errorf("got the leader %s", leader.Kvs[0].Value)
	}
}

// requireLeader leaves the cluster without a majority.
func requireLeader(t *testing.T, c *cluster) {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(soon(t)))
	defer cancel()
	cl := connect(t, c.endpoints[0])
	events := cl.Watch(ctx, "unchanged", clientv3.WithCreatedNotify())
	created := <-events
	must(t, created.Err())
	for _, node := range []uint64{1, 2, 3} {
		if node != created.Header.MemberId {
			c.Run(t, "local", "kill", fmt.Sprint(node))
		}
	}
	if r := <-events; !errors.Is(r.Err(), rpctypes.ErrNoLeader) {
		t.Errorf("got %v, want %v", r.Err(), rpctypes.ErrNoLeader)
	}
	if _, err := openRawWatch(ctx, t, cl).Recv(); !errors.Is(rpctypes.Error(err), rpctypes.ErrNoLeader) {
		t.Errorf("a new stream got %v, want %v", err, rpctypes.ErrNoLeader)
	}
}
