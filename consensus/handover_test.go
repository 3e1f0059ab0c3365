package consensus

import (
	"context"
	"testing"
	"time"
)

func TestOnlyALeaderThatLeavesHasHandedOver(t *testing.T) {
	_, alone := newCluster(t, 1, fast).leader()
	if err := alone.group.Transfer(t.Context()); err == nil || alone.group.HandedOver() != 0 {
		t.Errorf("a transfer without another member: %v, and the term %d is handed over", err, alone.group.HandedOver())
	}

	c := newCluster(t, 3, fast)
	eventually(t, func() bool {
		_, m := c.leader()
		g := m.group
		_, term := g.Leader()
		if g.Transfer(t.Context()) != nil || g.HandedOver() != term {
			return false
		}
		eventually(t, func() bool { _, now := g.Leader(); return now > term })
		// A late request must not make it speak for the next term. Only a new leadership of its own may change that.
		err := g.Transfer(t.Context())
		if got := g.HandedOver(); err != nil && got != term && got != 0 {
			t.Errorf("it has led in the term %d, and claims to have handed over %d", term, got)
		}
		return true
	})
}

func TestAwaitAppliedWaitsForAFollowerThatHasOnlyReceivedTheLog(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, Timing{Heartbeat: 4 * time.Second, Election: 4 * time.Second, Commit: fast.Commit})
	c.stand(1)
	_, leader := c.leader()
	slow := c.nodes[2].machine
	slow.mu.Lock()
	for range appliedSlack + 1 {
		c.propose("x")
	}
	waits := func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 10*appliedPoll)
		defer cancel()
		leader.group.AwaitApplied(ctx, 2)
		return ctx.Err() != nil
	}
	func() {
		defer slow.mu.Unlock()
		eventually(t, waits)
	}()
	eventually(t, func() bool { return !waits() })
}
