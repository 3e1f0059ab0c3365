package lock_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/lock"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
)

// unaware is the replica of a leader that has not heard of its successor: its term goes on and its state can be read, but no majority confirms a view.
type unaware struct {
	replica.Replica
	deposed atomic.Bool
}

func (r *unaware) View(ctx context.Context, fn func(storage.Reader) error) error {
	if r.deposed.Load() {
		return dc.Errorf(dc.Unavailable, "", "", "no majority answers")
	}
	return r.Replica.View(ctx, fn)
}

// The successor counts the session's time from its own beginning, and would give away the locks of a node that trusts in this answer.
func TestADeposedLeaderRenewsNoSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kind := lock.New(lock.Config{}).Kind()
		leader, lead := &unaware{}, kind.Lead
		kind.Lead = func(ctx context.Context, r replica.Replica) {
			leader.Replica = r
			lead(ctx, leader)
		}
		local := rpc.NewLocal()
		kind.Register(local)
		t.Cleanup(replica.NewMemory(group, kind).Close)
		synctest.Wait()
		c := dcpb.NewLockClient(local)
		s, err := c.OpenSession(t.Context(), &dcpb.LockOpenSessionRequest{Header: header(1, 1), Node: 1, Generation: 1})
		if err != nil {
			t.Fatal(err)
		}
		renewal := &dcpb.LockKeepAliveRequest{Header: header(1, 0), Session: s.Session}
		if _, err := c.KeepAlive(t.Context(), renewal); err != nil {
			t.Fatal(err)
		}
		leader.deposed.Store(true)
		_, err = c.KeepAlive(t.Context(), renewal)
		wantKind(t, err, dc.Unavailable)
	})
}
