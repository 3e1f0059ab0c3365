package consensus

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"missingos/consensus/transport"
	"missingos/srv/dc"
)

var errFullDisk = dc.Errorf(dc.NoSpace, "write", "", "a test says so")

func (m *member) fill(usableBytes uint64) {
	m.disk.Store(&transport.Space{Full: true, UsableBytes: usableBytes})
}

func (m *member) space() error {
	if s := m.disk.Load(); s != nil && s.Exhausted() {
		return errFullDisk
	}
	return nil
}

func (m *member) reserve() (uint64, error) {
	if s := m.disk.Load(); s != nil {
		return s.UsableBytes, errFullDisk
	}
	return 0, nil
}

// refuses tells whether a ready leader answers with dc.NoSpace.
func (c *cluster) refuses(call func(*Group) error) func() bool {
	return func() bool { _, m := c.leader(); return errors.Is(call(m.group), dc.NoSpace) }
}

func (c *cluster) has(id dc.NodeID, command string) func() bool {
	return func() bool { return slices.Contains(c.nodes[id].machine.commands(), command) }
}

func TestAFullLeaderStepsAsideAndCatchesUpLater(t *testing.T) {
	for name, usable := range map[string]uint64{"at its reserve": dc.MiB, "exhausted": 0} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 3, fast)
			id, full := c.leader()
			full.fill(usable)
			eventually(t, func() bool { now, m := c.leader(); return now != id && m.group.MayGrow() == nil })
			c.propose("while full")
			if _, m := c.leader(); m.group.TransferTo(t.Context(), id) == nil {
				t.Error("it was handed the leadership")
			}
			full.disk.Store(nil)
			eventually(t, c.has(id, "while full"))
			eventually(t, func() bool { _, m := c.leader(); return m.group.TransferTo(t.Context(), id) == nil })
		})
	}
}

func TestAFullFollowerTakesEntriesOnlyWhenItIsNeeded(t *testing.T) {
	c := newCluster(t, 3, Timing{}) // with a shorter one, a busy host makes the healthy follower seem dead
	c.nodes[3].fill(dc.MiB)
	eventually(t, func() bool { id, m := c.leader(); return id != 3 && m.group.lane.AnyFull() && m.group.lane.Spare(3) })
	before := c.nodes[3].group.raft.LastIndex()
	for range 20 {
		c.propose("spare")
	}
	if now := c.nodes[3].group.raft.LastIndex(); now != before {
		t.Errorf("its log has grown from entry %d to %d", before, now)
	}
	leader, _ := c.leader()
	c.stop(leader)
	c.propose("needed")
	eventually(t, c.has(3, "spare"))
	eventually(t, func() bool { id, _ := c.leader(); return id != 3 })
	eventually(t, c.refuses((*Group).MayGrow))
}

func TestAFullFollowerIsNotSentMoreThanFits(t *testing.T) {
	c := newCluster(t, 3, Timing{})
	c.nodes[3].fill(100 * dc.KiB)
	eventually(t, func() bool { id, m := c.leader(); return id != 3 && m.group.lane.AnyFull() && m.group.lane.Spare(3) })
	for range 20 {
		incompressible := make([]byte, 10*dc.KiB)
		_, _ = rand.Read(incompressible)
		c.propose(string(incompressible))
	}
	leader, _ := c.leader()
	c.nodes[3-leader].fill(0)
	eventually(t, c.refuses(func(g *Group) error {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err := g.Propose(ctx, []byte("refused"))
		return err
	}))
	if _, m := c.leader(); m.group.ReadBarrier(t.Context()) != nil {
		t.Error("reads, and so leases, have stopped")
	}
	c.nodes[3].disk.Store(nil)
	c.propose("after")
}

func TestFullVotersElectAndCommitButDoNotGrow(t *testing.T) {
	c := newCluster(t, 3, fast)
	for _, m := range c.nodes {
		m.fill(dc.MiB)
	}
	leader, _ := c.leader()
	c.stop(leader)
	c.propose("delete")
	eventually(t, c.refuses((*Group).MayGrow))
	for _, m := range c.nodes {
		m.disk.Store(nil)
	}
	eventually(t, func() bool { _, m := c.leader(); return m.group.MayGrow() == nil })
}

func TestALeaderThatCannotStartItsTermStepsAside(t *testing.T) {
	c := newCluster(t, 3, fast)
	id, failing := c.leader()
	eventually(t, func() bool {
		failing.group.StartFailed(errors.New("a test says so"))
		now, _ := c.leader()
		rank, _ := failing.group.unfitness()
		return now != id && rank == cannotServe
	})
	if _, m := c.leader(); m.group.TransferTo(t.Context(), id) == nil {
		t.Error("it was handed the leadership again")
	}
}

func TestALeaderThatIsSlowToApplyItsLogStepsAside(t *testing.T) {
	c := newCluster(t, 3, fast)
	leader, _ := c.leader()
	id := leader%3 + 1
	slow := c.nodes[id]
	slow.machine.queued.Store(true) // or the watchdog would take it for a hung disk
	slow.machine.mu.Lock()
	defer slow.machine.mu.Unlock()
	c.propose("x")
	for range 2 { // the second time, its first term has not ended yet
		eventually(t, func() bool {
			for _, m := range c.nodes {
				if m.group.IsLeader() {
					_ = m.group.TransferTo(t.Context(), id)
				}
			}
			return slow.group.raft.State() == raft.Leader
		})
		c.propose("y")
	}
}
